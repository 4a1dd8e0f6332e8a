// Programs that `tsc --strict` must accept or refuse with the declarations. Nothing here runs.

import { LiveMap, parseRow, type Bytes, type ChangeEvent, type Row, type Table, type TypedRow } from "./kvwatch.js";

declare function useSyncExternalStore<T>(subscribe: (onChange: () => void) => () => void, getSnapshot: () => T, onServer?: () => T): T;
declare function getToken(options?: { skipCache?: boolean }): Promise<string | null>;
declare function expect<T>(value: T): void;

interface Task {
  id: number;
  done: boolean;
}

const tasks = new LiveMap<Task>("/", { parse: parseRow, token: ({ refused }) => getToken({ skipCache: refused }) });
expect<Task[]>([...tasks.values()]);
expect<readonly Task[]>(useSyncExternalStore(tasks.subscribe, tasks.getSnapshot).values);
expect([tasks.error?.message, tasks.getSnapshot().error?.message]);
expect<EventTarget>(tasks);
// @ts-expect-error The table has no such column.
expect(tasks.get("tasks/1")?.title);

tasks.addEventListener("change", (event) => expect<string>(event.detail.revision), { once: true });
tasks.removeEventListener("change", expect<ChangeEvent>);
// @ts-expect-error Only `change` has a detail.
tasks.addEventListener("status", (event) => expect(event.detail));

const rows = new LiveMap("/", { parse: parseRow, table: "tasks", where: { done: true }, token: localStorage.getItem("token") });
expect<Row | undefined>(rows.get("tasks/1"));
expect(parseRow("{}").done === true);
// @ts-expect-error A column of an untyped row may have any type.
expect<string | undefined>(rows.get("tasks/1")?.title);

expect(new LiveMap("/", { token: getToken }));

const useTable = <T>(table: Table<T>) => useSyncExternalStore(table.subscribe, table.getSnapshot, table.getServerSnapshot);
const typed = new LiveMap("/", { typed: true });
expect<readonly Task[]>(useTable(typed.table<Task>("tasks")).rows);
expect<Task | undefined>(tasks.table("tasks").get(7, "ann", 1n));
expect<Promise<void>>(typed.sync({ timeout: 100 }));
// @ts-expect-error The table has no such column.
expect(typed.table<Task>("tasks").get(7)?.title);

// `typed` alone gives rows.
expect<TypedRow | undefined>(typed.get("tasks/1"));
expect<TypedRow[]>([...typed.values(), ...typed.getSnapshot().values, ...useTable(typed.table("tasks")).rows]);
expect<[Bytes, TypedRow][]>([...typed, ...typed.entries()]);
expect<Bytes[]>([...typed.keys()]);
expect<TypedRow>({ id: 1n, tags: ["a", null], settings: { sizes: [1] } });
// @ts-expect-error A column may hold JSON or an array.
expect<Row | undefined>(typed.get("tasks/1"));
// @ts-expect-error The option is misspelled.
expect(new LiveMap("/", { typed: true, tabel: "tasks" }));

// A type argument, an annotation and `parse` each take precedence.
const annotated: LiveMap<Task> = new LiveMap("/", { typed: true });
expect<Task[]>([...annotated.values(), ...new LiveMap<Task>("/", { typed: true }).values()]);
expect<string[]>([...new LiveMap("/", { typed: true, parse: (value) => String(value) }).values()]);
expect<Row[]>([...new LiveMap("/", { typed: true, parse: parseRow }).values()]);

// Other maps hold bytes.
declare const isTyped: boolean;
expect<Bytes[]>([...new LiveMap("/").values(), ...new LiveMap("/", { typed: false }).values(), ...new LiveMap("/", { typed: isTyped }).values()]);

// Subclasses, wrappers and parameters need no second type argument.
class Plain extends LiveMap {}
class Rows<T> extends LiveMap<T> {
  constructor(table: string) {
    super("/", { table, typed: true });
  }

  first(): T | undefined {
    return [...this.values()][0];
  }
}
expect<LiveMap[]>([typed, new Plain("/", { typed: true }), new LiveMap("/", { typed: false })]);
expect<LiveMap<any>[]>([typed, tasks, new Rows<Task>("tasks")]);
expect(<T>(): LiveMap<T> => new LiveMap("/", { typed: true }));
expect(<T>(map: LiveMap<T>): T[] => [...map.values()]);
expect(<T>(parse: (value: Bytes) => T): T[] => [...new LiveMap("/", { typed: true, parse }).values()]);
expect(<T>(parse?: (value: Bytes) => T): LiveMap<T> => new LiveMap("/", { typed: true, parse }));
expect(<T>(parse?: (value: Bytes) => T): T[] => [...new LiveMap("/", { typed: true, parse }).values()]);
expect(<T>(options: ConstructorParameters<typeof LiveMap<T>>[1]): LiveMap<T> => new LiveMap("/", options));
