// The prompt of `npm run lab -- queue`. It reads commands from a terminal or a pipe.
import { createInterface, type Interface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../../test/support/command-flags.js";
import type { Solution } from "../exercises.js";
import { QueueProcesses } from "./processes.js";
import { NODE_IDS, type NodeState, type QueueClient } from "./service.js";

const HELP = `submit [NODE] TEXT   submit a task, which converts TEXT to upper case in 2 s
tasks [NODE]         list the tasks that a node has applied
status               show each node's role and log
partition NODE...    separate these nodes from the others
heal                 remove the partition
kill NODE            kill a process; its disk survives
restart NODE         start it again
wait                 wait until the leader's tasks are completed on all nodes that it can reach
quit                 stop the queue and delete its data
NODE is n1, n2, n3, "leader" (the default) or "minority" (the node that is partitioned).`;

const NODE_NAMES = [...NODE_IDS, "leader", "minority"];
const WAIT_TIMEOUT_MS = 30_000;
const POLL_INTERVAL_MS = 100;
const ENTRIES_SHOWN = 12;

/** Runs until the input ends. In a script, a failed command sets the exit code. */
export async function runQueue(solution: Solution): Promise<never> {
  const isTerminal = process.stdin.isTTY && process.stdout.isTTY;
  /** Set while the prompt waits for a command. */
  let prompt: Interface | undefined;
  const processes = new QueueProcesses((line) => {
    print(prompt === undefined ? line : `\r\u001b[K${line}`);
    prompt?.prompt(true);
  });
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.once(signal, () => process.exit(1));
  await processes.start(solution);
  print(`\n${HELP}\n`);
  const shell = new Shell(processes);
  const input = createInterface({
    input: process.stdin,
    output: isTerminal ? process.stdout : undefined,
  });
  input.on("SIGINT", () => process.exit());
  let isPrompting = isTerminal;
  input.on("close", () => (isPrompting = false));
  const showPrompt = (): void => {
    prompt = isPrompting ? input : undefined;
    prompt?.prompt();
  };
  showPrompt();
  for await (const line of input) {
    prompt = undefined;
    const [command = "", ...args] = line.trim().split(/\s+/);
    if (command === "quit") break;
    if (!isTerminal) print(`> ${line}`);
    try {
      if (command !== "") print(await shell.execute(command, args));
    } catch (error) {
      print(`Error: ${(error as Error).message}`);
      if (!isTerminal) process.exitCode = 1;
    }
    showPrompt();
  }
  return process.exit();
}

class Shell {
  constructor(readonly processes: QueueProcesses) {}

  async execute(command: string, args: readonly string[]): Promise<string> {
    switch (command) {
      case "submit":
        return NODE_NAMES.includes(args[0] ?? "")
          ? this.#submit(args[0], args.slice(1))
          : this.#submit("leader", args);
      case "tasks":
        return describeTasks(await this.#inspect(await this.#resolve(args[0])));
      case "status":
        return (await Promise.all(NODE_IDS.map((id) => this.#describeNode(id)))).join("\n");
      case "partition":
        return this.#partition(await Promise.all(args.map((name) => this.#resolve(name))));
      case "heal":
        await this.processes.partition([]);
        return "All running nodes are connected.";
      case "kill":
      case "restart": {
        if (args.length !== 1) throw new Error(`name one node, as in: ${command} n1`);
        const id = await this.#resolve(args[0]);
        await this.processes[command](id);
        return `${id} is ${command === "kill" ? "down" : "running"}.`;
      }
      case "wait":
        return poll("the tasks were not completed", () => this.#findCompleted());
      case "help":
        return HELP;
      default:
        throw new Error(`unknown command "${command}"; type help`);
    }
  }

  async #submit(name: string | undefined, words: readonly string[]): Promise<string> {
    if (words.length === 0) throw new Error("a task needs a text, as in: submit hello");
    const id = await this.#resolve(name);
    const task = await this.#client(id).call("Submit", { text: words.join(" ") });
    return `${id} acknowledged task ${task.id}.`;
  }

  async #partition(group: readonly string[]): Promise<string> {
    const rest = NODE_IDS.filter((id) => !group.includes(id));
    if (group.length === 0 || rest.length === 0)
      throw new Error("name one or two nodes, as in: partition n1");
    const minority = rest.length === 1 ? rest : group.slice(0, 1);
    await this.processes.partition(minority);
    return `${minority.join()} is partitioned from the other nodes.`;
  }

  async #resolve(name = "leader"): Promise<string> {
    if (name === "leader") return poll("no leader was elected", () => this.#findLeader());
    if (!NODE_NAMES.includes(name))
      throw new Error(`unknown node "${name}"; choose from ${NODE_NAMES.join(", ")}`);
    const id = name === "minority" ? this.processes.partitioned[0] : name;
    if (id === undefined) throw new Error("there is no partition");
    return id;
  }

  /** The states of the nodes that can form a majority. */
  #inspectMajority(): Promise<(NodeState & { id: string })[]> {
    const { clients, partitioned } = this.processes;
    const ids = NODE_IDS.filter((id) => clients.has(id) && !partitioned.includes(id));
    if (ids.length < NODE_IDS.length / 2)
      throw new Error("no majority is connected; heal, or restart a node");
    return Promise.all(ids.map(async (id) => ({ id, ...(await this.#inspect(id)) })));
  }

  async #findLeader(): Promise<string | undefined> {
    return leaderOf(await this.#inspectMajority())?.id;
  }

  async #findCompleted(): Promise<string | undefined> {
    const states = await this.#inspectMajority();
    const leader = leaderOf(states);
    if (leader === undefined) return undefined;
    const isDone = ({ appliedIndex, tasks }: NodeState): boolean =>
      appliedIndex === leader.snapshotIndex + leader.logTerms.length &&
      tasks.every(({ status }) => status === "completed");
    return states.every(isDone) ? describeTasks(leader) : undefined;
  }

  async #describeNode(id: string): Promise<string> {
    if (!this.processes.clients.has(id)) return `${id}  down`;
    const { role, term, appliedIndex, snapshotIndex, logTerms } = await this.#inspect(id);
    const entries = logTerms.map((entryTerm, at) => `${snapshotIndex + at + 1}@${entryTerm}`);
    const log = [
      ...(snapshotIndex > 0 ? [`[snapshot ${snapshotIndex}]`] : []),
      ...(entries.length > ENTRIES_SHOWN ? ["..."] : []),
      ...entries.slice(-ENTRIES_SHOWN),
    ];
    const note = this.processes.partitioned.includes(id) ? "  (partitioned)" : "";
    return `${id}  ${this.#client(id).address}  ${role.padEnd(9)}  term ${term}  applied ${appliedIndex}  log: ${log.join(" ") || "empty"}${note}`;
  }

  #inspect(id: string): Promise<NodeState> {
    return this.#client(id).call("Inspect", {});
  }

  #client(id: string): QueueClient {
    const client = this.processes.clients.get(id);
    if (client === undefined) throw new Error(`${id} is down; restart it first`);
    return client;
  }
}

/** Ignores a leader that has been deposed. */
function leaderOf<State extends NodeState>(states: readonly State[]): State | undefined {
  return states.find(
    ({ role, term }) => role === "leader" && states.every((other) => other.term <= term),
  );
}

function describeTasks({ tasks }: NodeState): string {
  const lines = tasks.map(({ id, text, status, worker, fence, result }) => {
    const attempt = status === "pending" ? "" : ` on ${worker} with fence ${fence}`;
    return `task ${id} ${JSON.stringify(text)}: ${status}${attempt}${status === "completed" ? `: ${JSON.stringify(result)}` : ""}`;
  });
  return lines.join("\n") || "No tasks.";
}

async function poll(failure: string, find: () => Promise<string | undefined>): Promise<string> {
  const deadlineMs = performance.now() + WAIT_TIMEOUT_MS;
  while (performance.now() < deadlineMs) {
    const found = await find();
    if (found !== undefined) return found;
    await sleep(POLL_INTERVAL_MS);
  }
  throw new Error(`${failure} in ${WAIT_TIMEOUT_MS / 1_000} s`);
}
