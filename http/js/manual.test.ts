// The example of docs/browser/reference/javascript.md, for the type checker.

declare const token: string;

import { LiveMap, parseRow } from "./kvwatch.js";

type Task = { id: number; title: string; done: boolean };

const tasks = new LiveMap<Task>("http://127.0.0.1:8080", { table: "tasks", parse: parseRow, token });
tasks.addEventListener("change", ({ detail }) => console.log(detail.revision, [...tasks.values()]));
