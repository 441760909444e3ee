// `taskmesh completion`: lets a shell complete commands, options and values. The scripts know none of them: at each
// press of the key they ask this program, so that they are right after an upgrade, too.
import { Command } from "commander";
import { readFileSync } from "node:fs";
import { print } from "../terminal/output.js";
import { candidatesFor } from "./candidates.js";

/** More than anybody reads. */
const MAX_CANDIDATES = 1_000;

/** Where each shell looks for what it is to know always. */
const PLACES = {
  bash: "~/.local/share/bash-completion/completions/taskmesh",
  zsh: "a directory in $fpath, as _taskmesh",
  fish: "~/.config/fish/completions/taskmesh.fish",
} as const;

/** The command `completion`. @param root the program whose commands are completed */
export function completionCommand(root: Command): Command {
  const parent = new Command("completion")
    .description("print a shell completion script")
    .addHelpText("after", "\nIn a running shell: source <(taskmesh completion bash)");
  for (const [shell, place] of Object.entries(PLACES)) {
    const script = new URL(`taskmesh.${shell}`, import.meta.url);
    const command = new Command(shell)
      .description(`print the ${shell} script; to install it permanently, save it in ${place}`)
      .action(() => print(readFileSync(script, "utf8").trimEnd()));
    parent.addCommand(command);
  }
  const answer = new Command("answer")
    .argument("[words...]", "words after the program name, up to the one under the cursor")
    .allowUnknownOption()
    .action((words: readonly string[]) => tellCandidates(root, words));
  return parent.addCommand(answer, { hidden: true });
}

async function tellCandidates(root: Command, words: readonly string[]): Promise<void> {
  const found = (await candidatesFor(root, words)).slice(0, MAX_CANDIDATES);
  const lines = found.map(({ value, description = "" }) => `${value}\t${description}\n`);
  // The gateway may still be asked for what comes too late.
  process.stdout.write(lines.join(""), () => process.exit());
}
