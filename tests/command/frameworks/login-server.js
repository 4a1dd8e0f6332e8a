// The application of test_public_page.py: better-auth, and its clients as /client.js. It prints each link that it would mail.

import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { betterAuth } from "better-auth";
import { memoryAdapter } from "better-auth/adapters/memory";
import { toNodeHandler } from "better-auth/node";
import { jwt, magicLink, organization } from "better-auth/plugins";
import { build } from "vite";

const [port, baseURL, printedOptions] = process.argv.slice(2);
const definePayload = ({ user, session }) => ({ ...user, org: session.activeOrganizationId });
const recipe = new Function("jwt", `return { ${printedOptions} }`)(() => jwt({ jwt: { definePayload } }));
const tables = ["user", "session", "account", "verification", "jwks", "organization", "member", "invitation"];
const database = Object.fromEntries(tables.map((table) => [table, []]));
let savedSessions;

/** The paths with which a test causes trouble. Without its table, each query for a session throws. */
const controls = {
  "/stop-database"() {
    savedSessions = database.session;
    delete database.session;
  },
  "/start-database"() {
    database.session = savedSessions;
  },
  "/expire-sessions"() {
    database.session.forEach((session) => (session.expiresAt = new Date(0)));
  },
};
const printLink = async ({ url }) => console.log(url);

const auth = betterAuth({
  baseURL,
  secret: crypto.randomUUID(),
  database: memoryAdapter(database),
  telemetry: { enabled: false },
  logger: { level: "error" },
  emailAndPassword: { enabled: true },
  emailVerification: { sendOnSignUp: true, sendVerificationEmail: printLink },
  plugins: [...recipe.plugins, organization(), magicLink({ sendMagicLink: printLink })],
  // By default, only production has the limit.
  rateLimit: { ...recipe.rateLimit, enabled: true },
});
const handleAuth = toNodeHandler(auth);

const entry = fileURLToPath(new URL("login-client.js", import.meta.url));
const define = { "process.env.NODE_ENV": JSON.stringify("production") };
const [bundle] = await build({ configFile: false, define, logLevel: "error", build: { write: false, lib: { entry, formats: ["es"] } } });

createServer((request, response) => {
  if (request.url.startsWith("/api/auth/")) {
    handleAuth(request, response);
  } else if (request.url === "/client.js") {
    response.writeHead(200, { "content-type": "text/javascript" }).end(bundle.output[0].code);
  } else if (request.url in controls) {
    controls[request.url]();
    response.end();
  } else {
    response.writeHead(200, { "content-type": "text/html" }).end("<!doctype html><title>Forum</title>");
  }
}).listen(Number(port), "127.0.0.1", () => console.log("listening"));
