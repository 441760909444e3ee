// Computes completions for the word under the cursor from the command definitions.
import type { Argument, Command, Option } from "commander";
import { type Asked, type Candidate, valuesOf } from "./values.js";

/** The parsed state of a partial command line. */
interface Line {
  readonly command: Command;
  /** Number of positional arguments already typed. */
  readonly given: number;
  /** The option whose value is under the cursor. */
  readonly open: Option | undefined;
  readonly onlyArguments: boolean;
  readonly asked: Asked;
}

/** @param words the words after the program name; the last one is under the cursor and may be empty */
export async function candidatesFor(
  root: Command,
  words: readonly string[],
): Promise<readonly Candidate[]> {
  const current = words.at(-1) ?? "";
  const { command, given, open, onlyArguments, asked } = read(root, words.slice(0, -1));
  if (open !== undefined) return valuesUnder(open, current, asked);
  if (current.startsWith("-") && !onlyArguments) {
    const [flag = "", value] = splitAtSign(current);
    const option = value === undefined ? undefined : optionOf(command, flag);
    if (option === undefined) return matching(optionsOf(command), current);
    const values = await valuesUnder(option, value ?? "", asked);
    return values.map((one) => behind(`${flag}=`, one));
  }
  const help = command.createHelp();
  const commands = given > 0 ? [] : help.visibleCommands(command);
  const names = commands.map((one) => ({ value: one.name(), description: one.description() }));
  const { registeredArguments } = command;
  const last = registeredArguments.at(-1);
  const argument = registeredArguments[given] ?? (last?.variadic === true ? last : undefined);
  // If the command has subcommands, their names already cover its argument.
  const values =
    argument === undefined || names.length > 0 ? [] : await valuesUnder(argument, current, asked);
  return [...matching(names, current), ...values];
}

function read(root: Command, words: readonly string[]): Line {
  let command = root;
  let given = 0;
  let open: Option | undefined;
  let onlyArguments = false;
  const asked: Record<string, string> = {};
  for (const word of words) {
    if (open !== undefined && !(open.optional && word.startsWith("-"))) {
      asked[open.attributeName()] = word;
      open = undefined;
    } else if (word === "--") {
      onlyArguments = true;
    } else if (word.startsWith("-") && !onlyArguments) {
      const [flag = "", value] = splitAtSign(word);
      const option = optionOf(command, flag);
      const takesValue = option !== undefined && (option.required || option.optional);
      open = takesValue && value === undefined ? option : undefined;
      if (takesValue && value !== undefined) asked[option.attributeName()] = value;
    } else {
      const below = given > 0 ? undefined : command.commands.find((one) => one.name() === word);
      if (below === undefined) given += 1;
      else command = below;
    }
  }
  return { command, given, open, onlyArguments, asked };
}

/** In a comma-separated list, only the last item is completed. */
async function valuesUnder(
  slot: Option | Argument,
  current: string,
  asked: Asked,
): Promise<readonly Candidate[]> {
  const { kind, isList } = kindOf(slot);
  const before = isList ? current.slice(0, current.lastIndexOf(",") + 1) : "";
  const choices = slot.argChoices?.map((value) => ({ value }));
  const values = choices ?? (await valuesOf(kind, asked));
  return matching(
    values.map((one) => behind(before, one)),
    current,
  );
}

/** Derives the kind of value from its placeholder ("<queue>") or its option name ("--queue <list>"). */
function kindOf(slot: Option | Argument): {
  readonly kind: readonly string[];
  readonly isList: boolean;
} {
  if (!("flags" in slot)) return { kind: [slot.name()], isList: false };
  const [, named = ""] = /[<[](.+?)[\]>]/.exec(slot.flags) ?? [];
  return { kind: [named, slot.name()], isList: ["list", "ids", "labels"].includes(named) };
}

function optionsOf(command: Command): readonly Candidate[] {
  const visible = command.createHelp().visibleOptions(command);
  return visible.map(({ long, short = "", description }) => ({
    value: long ?? short,
    description,
  }));
}

function optionOf(command: Command, flag: string): Option | undefined {
  return command.options.find(({ long, short }) => flag === long || flag === short);
}

/** Splits "--queue=ma" into ["--queue", "ma"]. Returns one part if there is no "=". */
function splitAtSign(word: string): readonly string[] {
  const at = word.indexOf("=");
  return at < 0 ? [word] : [word.slice(0, at), word.slice(at + 1)];
}

function matching(candidates: readonly Candidate[], current: string): readonly Candidate[] {
  return candidates.filter(({ value }) => value.startsWith(current) || isForShell(value));
}

/** Prefixes the candidate with the part of the word that is already typed. */
function behind(before: string, one: Candidate): Candidate {
  return isForShell(one.value) ? one : { ...one, value: `${before}${one.value}` };
}

/** Whether the value is a directive such as ":files", which the shell expands. */
function isForShell(value: string): boolean {
  return value.startsWith(":");
}
