// Sends each request to the server that the file `address` names, so that a restarted server can take any free port.
// Requests fail while the file is missing.

import { readFile } from "node:fs/promises";

const { fetch } = globalThis;
globalThis.fetch = async (url, options) => {
  const target = new URL(url);
  target.host = await readFile("address", "utf8");
  return fetch(target, options);
};
