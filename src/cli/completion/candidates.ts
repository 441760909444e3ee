// Computes completions for the word under the cursor from the command definitions.
import type { Argument, Command, Option } from "commander";
import { type TypedOptions, type Candidate, valuesOf } from "./values.js";

/** The parsed state of a partial command line. */
interface ParsedLine {
  readonly command: Command;
  /** Number of positional arguments already typed. */
  readonly argumentCount: number;
  /** The option whose value is under the cursor. */
  readonly pendingOption: Option | undefined;
  readonly onlyArguments: boolean;
  readonly typedOptions: TypedOptions;
}

/** @param words the words after the program name; the last one is under the cursor and may be empty */
export async function candidatesFor(
  root: Command,
  words: readonly string[],
): Promise<readonly Candidate[]> {
  const current = words.at(-1) ?? "";
  const { command, argumentCount, pendingOption, onlyArguments, typedOptions } = parseLine(
    root,
    words.slice(0, -1),
  );
  if (pendingOption !== undefined) return valueCandidates(pendingOption, current, typedOptions);
  if (current.startsWith("-") && !onlyArguments) {
    const [flag = "", value] = splitAtEquals(current);
    const option = value === undefined ? undefined : optionOf(command, flag);
    if (option === undefined) return filterByPrefix(optionsOf(command), current);
    const values = await valueCandidates(option, value ?? "", typedOptions);
    return values.map((one) => withPrefix(`${flag}=`, one));
  }
  const help = command.createHelp();
  const commands = argumentCount > 0 ? [] : help.visibleCommands(command);
  const names = commands.map((one) => ({ value: one.name(), description: one.description() }));
  const { registeredArguments } = command;
  const last = registeredArguments.at(-1);
  const argument =
    registeredArguments[argumentCount] ?? (last?.variadic === true ? last : undefined);
  // If the command has subcommands, their names already cover its argument.
  const values =
    argument === undefined || names.length > 0
      ? []
      : await valueCandidates(argument, current, typedOptions);
  return [...filterByPrefix(names, current), ...values];
}

function parseLine(root: Command, words: readonly string[]): ParsedLine {
  let command = root;
  let argumentCount = 0;
  let pendingOption: Option | undefined;
  let onlyArguments = false;
  const typedOptions: Record<string, string> = {};
  for (const word of words) {
    if (pendingOption !== undefined && !(pendingOption.optional && word.startsWith("-"))) {
      typedOptions[pendingOption.attributeName()] = word;
      pendingOption = undefined;
    } else if (word === "--") {
      onlyArguments = true;
    } else if (word.startsWith("-") && !onlyArguments) {
      const [flag = "", value] = splitAtEquals(word);
      const option = optionOf(command, flag);
      const takesValue = option !== undefined && (option.required || option.optional);
      pendingOption = takesValue && value === undefined ? option : undefined;
      if (takesValue && value !== undefined) typedOptions[option.attributeName()] = value;
    } else {
      const subcommand =
        argumentCount > 0 ? undefined : command.commands.find((one) => one.name() === word);
      if (subcommand === undefined) argumentCount += 1;
      else command = subcommand;
    }
  }
  return { command, argumentCount, pendingOption, onlyArguments, typedOptions };
}

/** In a comma-separated list, only the last item is completed. */
async function valueCandidates(
  parameter: Option | Argument,
  current: string,
  typedOptions: TypedOptions,
): Promise<readonly Candidate[]> {
  const { kind, isList } = kindOf(parameter);
  const prefix = isList ? current.slice(0, current.lastIndexOf(",") + 1) : "";
  const choices = parameter.argChoices?.map((value) => ({ value }));
  const values = choices ?? (await valuesOf(kind, typedOptions));
  return filterByPrefix(
    values.map((one) => withPrefix(prefix, one)),
    current,
  );
}

/** Derives the kind of value from its placeholder ("<queue>") or its option name ("--queue <list>"). */
function kindOf(parameter: Option | Argument): {
  readonly kind: readonly string[];
  readonly isList: boolean;
} {
  if (!("flags" in parameter)) return { kind: [parameter.name()], isList: false };
  const [, placeholder = ""] = /[<[](.+?)[\]>]/.exec(parameter.flags) ?? [];
  return {
    kind: [placeholder, parameter.name()],
    isList: ["list", "ids", "labels"].includes(placeholder),
  };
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
function splitAtEquals(word: string): readonly string[] {
  const index = word.indexOf("=");
  return index < 0 ? [word] : [word.slice(0, index), word.slice(index + 1)];
}

function filterByPrefix(candidates: readonly Candidate[], current: string): readonly Candidate[] {
  return candidates.filter(({ value }) => value.startsWith(current) || isShellDirective(value));
}

/** Prefixes the candidate with the part of the word that is already typed. */
function withPrefix(prefix: string, one: Candidate): Candidate {
  return isShellDirective(one.value) ? one : { ...one, value: `${prefix}${one.value}` };
}

/** Whether the value is a directive such as ":files", which the shell expands. */
function isShellDirective(value: string): boolean {
  return value.startsWith(":");
}
