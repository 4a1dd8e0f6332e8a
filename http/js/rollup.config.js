// Joins js/src into js/kvwatch.js. The result keeps its JSDoc, from which tsc derives js/kvwatch.d.ts.

const banner = `// A client of a kvwatch server, for browsers and Node 20 or newer. It has no dependencies.
//
//   import { LiveMap, parseRow } from "./kvwatch.js";
//   const settings = new LiveMap("http://127.0.0.1:8080", { prefix: "settings/", parse: parseRow });
//   settings.addEventListener("change", () => console.log(settings.get("settings/theme")));
//
// Generated from http/js/src by "npm run build".
`;

export default {
  input: "js/src/index.js",
  output: { banner },
  treeshake: false,
  plugins: [
    // In one file, all types are in scope.
    { name: "drop-type-imports", transform: (code) => code.replace(/^\/\*\* @import .*\n/gm, "") },
    // These comments are for maintainers, and each first visit would load them.
    { name: "drop-line-comments", transform: (code) => code.replace(/^ *\/\/.*\n/gm, "") },
  ],
};
