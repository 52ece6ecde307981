// Starts real nodes on loopback, and ends them when the driver ends.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** The longest wait for any condition. An overloaded machine needs much of it. The variable overrides it. */
export const PATIENCE_MS = Number(process.env.PATIENCE_MS ?? 120_000);

/**
 * Waits until a check returns something true, and returns that.
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} check
 * @param {number} [patienceMs]
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, check, patienceMs = PATIENCE_MS) {
  const end = Date.now() + patienceMs;
  let cause;
  while (Date.now() < end) {
    try {
      const found = await check();
      if (found) return found;
    } catch (error) {
      cause = error;
    }
    await sleep(100);
  }
  throw new Error(`waited in vain until ${what}`, { cause });
}

/**
 * Finds free ports below the range of outgoing connections.
 * @param {number} wanted
 */
export async function freePorts(wanted) {
  const ports = [];
  for (let port = 9000 + (process.pid % 40) * 24; ports.length < wanted; port++) {
    const server = createServer();
    const isFree = await new Promise((resolve) => {
      server.once("error", () => resolve(false)).listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
    if (isFree) ports.push(port);
  }
  return ports;
}

/** @typedef {ReturnType<Nodes["start"]>} Node */

export class Nodes {
  /**
   * @param {string} program
   * @param {number[]} ports Three for each node.
   * @param {boolean} hasOwnNetwork Whether the driver is root in a network namespace of its own.
   */
  constructor(program, ports, hasOwnNetwork) {
    this.hasOwnNetwork = hasOwnNetwork;
    this.program = program;
    this.ports = ports;
    this.directory = mkdtempSync(join(tmpdir(), "flockmq-dashboard-"));
    /** @type {{name: string, process: import("node:child_process").ChildProcess}[]} */
    this.started = [];
    process.on("exit", () => {
      for (const node of this.started) node.process.kill("SIGKILL");
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  /**
   * @param {string} name
   * @param {{top?: string, cluster?: string, http?: string, rest?: string}} lines Further configuration. Without `cluster`, the node stands alone.
   */
  start(name, { top = "", cluster, http = "", rest = "" }) {
    const [mqttPort, meshPort, httpPort] = this.ports.splice(0, 3);
    const mesh = `127.0.0.1:${meshPort}`;
    const file = join(this.directory, `${name}.toml`);
    const membership = `[cluster]\nname = "greenhouse"\nlisten = "${mesh}"\nsecret = "a-secret-for-this-test-only"\n${cluster}`;
    const sections = [
      top,
      `[node]\nname = "${name}"`,
      `[[listener]]\ntype = "tcp"\nbind = "127.0.0.1:${mqttPort}"`,
      "[auth]\nallow_anonymous = true",
      `[http]\nbind = "127.0.0.1:${httpPort}"\n${http}`,
      cluster === undefined ? "" : membership,
      rest,
    ];
    writeFileSync(file, sections.join("\n"));
    const log = openSync(join(this.directory, `${name}.log`), "w");
    const child = spawn(this.program, ["serve", "--config", file], {
      cwd: this.directory,
      gid: this.hasOwnNetwork ? meshPort : undefined,
      stdio: ["ignore", log, log],
    });
    const url = `http://127.0.0.1:${httpPort}/`;
    /** @type {(path: string) => Promise<any>} */
    const get = async (path) => (await fetch(`${url}api/v1/${path}`)).json();
    const ready = () => until(`${name} is ready`, async () => (await fetch(`${url}health/ready`)).ok);
    const node = { name, process: child, mqttPort, meshPort, mesh, url, get, ready };
    this.started.push(node);
    return node;
  }

  /**
   * Runs a command of the program in the nodes' directory, and returns its output.
   * @param {string[]} words
   * @param {string} [input]
   */
  run(words, input) {
    return execFileSync(this.program, words, { cwd: this.directory, input, encoding: "utf8", stdio: "pipe" });
  }

  /** The last lines of each node's log. */
  logs() {
    const tail = (/** @type {string} */ name) =>
      readFileSync(join(this.directory, `${name}.log`), "utf8")
        .split("\n")
        .slice(-6);
    return this.started.map(({ name }) => [`--- ${name}`, ...tail(name)].join("\n")).join("\n");
  }
}
