#!/usr/bin/env node
// The `kvwatch` command of the npm package. It runs the program in this platform's optional package.

import { spawn } from "node:child_process";
import { accessSync, constants as fileModes } from "node:fs";
import { createRequire } from "node:module";
import { constants } from "node:os";
import { dirname, join } from "node:path";

const require = createRequire(import.meta.url);
/** @type {{ version: string, optionalDependencies: Record<string, string> }} */
const { version, optionalDependencies } = require("./package.json");
const IS_WINDOWS = process.platform === "win32";

/**
 * The signals that the program handles.
 * @type {NodeJS.Signals[]}
 */
const SIGNALS = IS_WINDOWS ? ["SIGINT", "SIGBREAK"] : ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"];

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(`kvwatch: ${message}`);
  process.exit(1);
}

/** @returns {boolean} */
function hasGlibc() {
  // Otherwise the report looks up host names.
  Object.assign(process.report, { excludeNetwork: true });
  const report = /** @type {{ header: { glibcVersionRuntime?: string } }} */ (process.report.getReport());
  return report.header.glibcVersionRuntime !== undefined;
}

/**
 * Returns the packages whose program runs here, the preferred one first.
 * @returns {string[]}
 */
function suitablePackages() {
  let suffixes = [""];
  if (process.platform === "linux") {
    // The musl program is static, so it also runs on a system with glibc.
    suffixes = hasGlibc() ? ["-gnu", "-musl"] : ["-musl"];
  }
  const names = suffixes.map((suffix) => `@kvwatch/cli-${process.platform}-${process.arch}${suffix}`);
  return names.filter((name) => name in optionalDependencies);
}

/**
 * Returns the path of a package's program, unless the package is missing or has another version.
 * @param {string} name
 * @returns {string | undefined}
 */
function installedProgram(name) {
  let manifest;
  try {
    manifest = require.resolve(`${name}/package.json`);
  } catch {
    return undefined;
  }
  if (require(manifest).version !== version) return undefined;
  return join(dirname(manifest), IS_WINDOWS ? "kvwatch.exe" : "kvwatch");
}

/** @returns {string} */
function findProgram() {
  const names = suitablePackages();
  if (names.length === 0) {
    fail(
      `npm has no program for ${process.platform} on ${process.arch}.\n` +
        `Build it with Rust: cargo install --locked kvwatch-cli@${version}`,
    );
  }
  for (const name of names) {
    const program = installedProgram(name);
    if (program !== undefined) return program;
  }
  fail(
    `the program is in the optional package ${names[0]}@${version}, which is not installed.\n` +
      "Run `npm install --include=optional` on this machine, and do not copy node_modules from another platform.\n" +
      "If you installed kvwatch from a file, also install this platform's kvwatch-cli-*.tgz.\n" +
      "If the package is still missing, the lock file lacks it: run `npm uninstall kvwatch`, and install kvwatch again.",
  );
}

/**
 * Runs the program as a child, passes signals on, and ends in the same way as the child.
 * @param {string} program
 * @param {string[]} args
 */
function supervise(program, args) {
  // The listeners come first, because a signal must not end this process while the child runs.
  for (const signal of SIGNALS) {
    process.on(signal, () => {
      // A Windows console signals the child too, and `kill` would end it by force.
      // A Unix terminal also signals both. The program takes two signals in quick succession as one.
      if (!IS_WINDOWS) child.kill(signal);
    });
  }
  const child = spawn(program, args, { stdio: "inherit" });
  child.on("error", (error) => fail(`cannot run ${program}: ${error.message}`));
  child.on("exit", (status, signal) => {
    if (signal === null) process.exit(status);
    // Node ignores some signals, such as SIGPIPE. For those, use the status that a shell would report.
    process.exitCode = 128 + constants.signals[signal];
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  });
}

/** @param {string} program */
function run(program) {
  try {
    // A failed `execve` would abort Node.
    accessSync(program, fileModes.X_OK);
  } catch {
    fail(`${program} is missing or not executable.\nRemove node_modules, and run \`npm install\`.`);
  }
  const args = process.argv.slice(2);
  // Since Node 22.15, the program can replace this process on Unix. Then even SIGKILL reaches it.
  const { execve } = /** @type {{ execve?: (file: string, args: string[], env: object) => never }} */ (process);
  if (execve !== undefined && !IS_WINDOWS) execve(program, [program, ...args], process.env);
  supervise(program, args);
}

run(findProgram());
