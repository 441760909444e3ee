// The CLI entry point. It registers the commands and maps their errors to exit codes.
import { Command, CommanderError } from "commander";
import { callCommand } from "./commands/cluster/call.js";
import { backupCommand } from "./commands/cluster/backup.js";
import { recoverCommand, restoreCommand } from "./commands/cluster/recover.js";
import { resumeCopyCommand } from "./commands/cluster/resume-copy.js";
import { upgradeCheckCommand } from "./commands/cluster/upgrade-check.js";
import {
  cancelCommand,
  logsCommand,
  resultsCommand,
  taskCommand,
  whyCommand,
  editCommands,
} from "./commands/tasks/task.js";
import { resolveCommand, retryCommand } from "./commands/tasks/retry.js";
import { configCommand } from "./commands/cluster/config.js";
import { jobSchedulersCommand } from "./commands/tasks/job-schedulers.js";
import { deadLettersCommand } from "./commands/tasks/dead-letters.js";
import { redisCommand } from "./commands/redis/redis.js";
import { tokensCommand } from "./commands/security/tokens.js";
import {
  compactCommand,
  transferCommand,
  drainCommand,
  verifyCommand,
} from "./commands/cluster/maintenance.js";
import { benchCommand } from "./commands/tasks/bench.js";
import { certsCommand } from "./commands/security/certs.js";
import { chaosCommand } from "./commands/cluster/chaos.js";
import { completionCommand } from "./completion/command.js";
import { describeError, exitCode, exitCodeOf, usageError } from "../tooling/exit.js";
import { hideSecrets } from "../contract/input/secret-text.js";
import { mayBeGarbled } from "../contract/input/text-rule.js";
import { eventsCommand } from "./commands/tasks/events.js";
import {
  gatewayCommand,
  nodeCommand,
  serverCommand,
  upCommand,
} from "./commands/cluster/servers.js";
import { historyCommand } from "./commands/tasks/history.js";
import { exportCommand, importCommand } from "./migration/command.js";
import { initCommand } from "./init/command.js";
import { keysCommand } from "./commands/security/keys.js";
import { outboxCommand } from "./outbox/command.js";
import { printError } from "./terminal/output.js";
import { probeCommand } from "./commands/cluster/probe.js";
import { raftLogCommand } from "./commands/cluster/raft-log.js";
import { exemptLoopback } from "./connect/proxy-exemptions.js";
import { runPythonWorker } from "./commands/cluster/python-worker.js";
import { scenarioCommand } from "./scenario/command.js";
import { keyCommand, limitCommand } from "./commands/tasks/limits.js";
import { queueCommand, queuesCommand } from "./commands/tasks/queues.js";
import { scheduleCommand, schedulesCommand } from "./commands/tasks/schedules.js";
import { attentionCommand, statusCommand, workersCommand } from "./commands/cluster/status.js";
import { sendEventCommand, stepsCommand } from "./commands/tasks/steps.js";
import { streamCommand } from "./commands/tasks/stream.js";
import { submitCommand } from "./commands/tasks/submit.js";
import { tasksCommand } from "./commands/tasks/tasks.js";
import { VERSION } from "../platform/config/version.js";

/** Runs the command in `args` and sets the process's exit code. */
export async function run(args: readonly string[]): Promise<void> {
  // A reader such as `head` may close the pipe early, which is not an error.
  process.stdout.on("error", (error: NodeJS.ErrnoException) => {
    if (error.code === "EPIPE") process.exit(exitCode.ok);
    throw error;
  });
  try {
    requireValidUtf8(args);
    exemptLoopback(process.env);
    if (args[0] === "worker") process.exitCode = await runPythonWorker(args);
    else await program().parseAsync(args, { from: "user" });
  } catch (error) {
    if (error instanceof CommanderError) {
      process.exitCode = handleParseError(error);
      return;
    }
    printError(describeError(error, args.includes("--verbose")));
    process.exitCode = exitCodeOf(error);
  }
}

/** Node.js replaces invalid UTF-8 with U+FFFD, which could make two different names equal. */
function requireValidUtf8(args: readonly string[]): void {
  const garbled = args.find(mayBeGarbled);
  if (garbled === undefined) return;
  throw usageError(`the argument ${garbled} is not valid UTF-8: convert it to UTF-8`);
}

/** Builds the root command with all subcommands. */
export function program(): Command {
  const root = new Command("taskmesh")
    .description("A durable task queue, replicated with Raft across a mesh of nodes.")
    .version(VERSION, "-V, --version")
    // Without the arguments, the descriptions fit into a terminal of 80 columns.
    .configureHelp({ subcommandTerm: (command) => command.name() });
  const groups = {
    "Run a mesh": [
      upCommand(),
      initCommand(),
      serverCommand(),
      nodeCommand(),
      gatewayCommand(),
      configCommand(),
    ],
    "Submit and change tasks": [
      submitCommand(),
      cancelCommand(),
      retryCommand(),
      resolveCommand(),
      ...editCommands(),
      sendEventCommand(),
      deadLettersCommand(),
    ],
    "Inspect tasks": [
      tasksCommand(),
      taskCommand(),
      whyCommand(),
      stepsCommand(),
      logsCommand(),
      streamCommand(),
      resultsCommand(),
      eventsCommand(),
      historyCommand(),
    ],
    "Queues, limits and schedules": [
      queuesCommand(),
      queueCommand(),
      keyCommand(),
      limitCommand(),
      schedulesCommand(),
      scheduleCommand(),
      jobSchedulersCommand(),
    ],
    "Monitor a mesh": [
      statusCommand(),
      attentionCommand(),
      workersCommand(),
      probeCommand(),
      verifyCommand(),
    ],
    "Maintain a mesh": [
      drainCommand(),
      transferCommand(),
      compactCommand(),
      backupCommand(),
      restoreCommand(),
      resumeCopyCommand(),
      recoverCommand(),
      upgradeCheckCommand(),
    ],
    Security: [certsCommand(), tokensCommand(), keysCommand()],
    "Other systems": [importCommand(), exportCommand(), outboxCommand()],
    "Debug and experiment": [
      raftLogCommand(),
      redisCommand(),
      callCommand(),
      chaosCommand(),
      scenarioCommand(),
      benchCommand(),
    ],
    "Shell and help": [completionCommand(root)],
  };
  for (const [heading, commands] of Object.entries(groups)) {
    root.commandsGroup(`${heading}:`);
    for (const command of commands) root.addCommand(command);
  }
  // This puts `help` in the last group.
  root.helpCommand(true);
  silenceErrors(root);
  return root;
}

// Suppresses commander's error output. `handleParseError` prints it as one line.
function silenceErrors(command: Command): void {
  command.exitOverride().configureOutput({ outputError: () => undefined });
  for (const subcommand of command.commands) silenceErrors(subcommand);
}

function handleParseError(error: CommanderError): number {
  if (error.exitCode === 0) return exitCode.ok;
  // "commander.help" means that no command was given, and the help is already printed.
  if (error.code !== "commander.help") {
    const message = hideSecrets(error.message)
      .replace(/^error: /, "")
      .replaceAll("\n", " ");
    printError(`taskmesh: ${message}; see --help for usage`);
  }
  return exitCode.usage;
}
