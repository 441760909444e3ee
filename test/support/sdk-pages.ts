// Renders the pages of SDK signatures from what the packages export.
import { execFileSync } from "node:child_process";
import path from "node:path";
import ts from "typescript";
import manifest from "../../package.json" with { type: "json" };
import { packageRoot } from "./built-cli.js";
import { page } from "./reference-pages.js";

/** The entry points, each with its guide. */
const ENTRY_POINTS = {
  client: "client.md",
  worker: "workers.md",
  testing: "testing.md",
  outbox: "outbox.md",
  bullmq: "bullmq.md",
} as const;

/** The guides send their readers here for the members of these types, so each member keeps its summary. */
const DESCRIBED = new Set([
  "Client",
  "HandlerContext",
  "TestMesh",
  "TestMeshOptions",
  "WorkerOptions",
]);

/** The pages that explain a type's members. */
const EXPLANATIONS: Readonly<Record<string, string[]>> = {
  "[task options](http-api.md#post-tasks)": ["SubmitOptions", "TaskOptions"],
  "[reading a task](http-api.md#get-tasksid)": ["Attempt", "FinishedAttempt", "Task"],
  "[listing tasks](http-api.md#get-tasks)": ["TaskFilter"],
  "[events](http-api.md#events)": ["TaskChange", "WatchFilter"],
  "[queues](http-api.md#queues)": ["Queue", "QueueCounts", "QueueLimits", "Queues"],
  "[schedules](../guide/schedules.md)": ["Schedule", "ScheduleOptions", "Schedules", "SyncOptions"],
  "[bulk actions](../guide/managing-tasks.md#bulk-actions)": [
    "BulkCancelOptions",
    "BulkRetryOptions",
    "PreviewOptions",
  ],
  "[the client](../guide/client.md#methods)": ["CancelOptions", "SubmitManyOptions"],
  "[connecting](../guide/client.md#connecting)": [
    "ConnectionOptions",
    "ConnectOptions",
    "Credentials",
  ],
  "[validation](../guide/client.md#types-and-validation)": [
    "SchemaIssue",
    "TaskSchemas",
    "ValidationResult",
  ],
  "[keys](../guide/task-keys.md)": ["Debounce", "Difference"],
  "[handlers](../guide/handlers.md#context)": ["HandlerContext"],
  "[workers](../guide/workers.md)": ["LogLine", "Worker"],
  "[step errors](../guide/steps.md#errors)": ["ErrorClass", "registerErrors"],
  "[the outbox](../guide/outbox.md)": ["OutboxOptions", "RelayOptions"],
  "[integration tests](../guide/testing.md#integration-tests)": ["TestMeshOptions"],
  "[dead letters](../guide/retries.md#dead-letters)": ["RetryOptions"],
  "[workflows](../guide/steps.md)": [
    "ChildrenOptions",
    "EventOptions",
    "FinishedChildren",
    "InvokeOptions",
    "SendEventOptions",
    "StepOptions",
  ],
  "[unit tests](../guide/testing.md#unit-tests)": [
    "fakeContext",
    "FakeContextOptions",
    "SubmittedChild",
  ],
};

/** Prints the definition of a type in full, instead of its name. */
const TYPE_FORMAT =
  ts.TypeFormatFlags.NoTruncation |
  ts.TypeFormatFlags.InTypeAlias |
  ts.TypeFormatFlags.UseAliasDefinedOutsideCurrentScope;

const SHARED_NOTE =
  "Each entry links to its source, which has the full comments that your editor and the [site](../../CONTRIBUTING.md#the-manual) show. See also the limits of [atomic batches](http-api.md#atomic-batches), and the options that wait for a [mesh version](../operations/upgrades.md#mesh-version) during an upgrade.";

/** The content of docs/reference/python-sdk.md. */
export function pythonSdkPage(): Promise<string> {
  const script = path.join(packageRoot, "test/support/python-signatures.py");
  const source = path.join(packageRoot, "clients/python/src");
  return page([
    "# Python SDK",
    "The signatures of everything that the Python package exports. For an introduction, see the [Python guide](../guide/python.md). A `Duration` is a number of seconds or a `timedelta`. Signatures omit `self`, and `= ...` marks an argument that you can omit. The methods after `# asyncio:` have the signatures of their blocking variants.",
    SHARED_NOTE,
    execFileSync("python3", [script, source], { encoding: "utf8" }),
  ]);
}

/** The content of docs/reference/typescript-sdk.md. It reads the type declarations of the build. */
export function typescriptSdkPage(): Promise<string> {
  const entries = Object.entries(ENTRY_POINTS).map(([name, guide]) => {
    const { types } = manifest.exports[`./${name as keyof typeof ENTRY_POINTS}`];
    return { name: `taskmesh/${name}`, guide, file: path.join(packageRoot, types) };
  });
  const program = ts.createProgram(
    entries.map(({ file }) => file),
    { strict: true, module: ts.ModuleKind.NodeNext, types: ["node"] },
  );
  const checker = program.getTypeChecker();
  const modules = entries.map((entry) => ({ ...entry, symbols: exportsOf(program, entry.file) }));
  const exported = new Set(modules.flatMap(({ symbols }) => symbols));
  const supporting = supportingTypes(checker, exported);
  const codeOf = (symbol: ts.Symbol) =>
    declarationsOf(symbol).map((one) => signatureOf(checker, one, [...exported, ...supporting]));
  const entryOf = (symbol: ts.Symbol) => [
    `### ${headingOf(symbol)}`,
    descriptionOf(symbol),
    codeBlock(codeOf(symbol).map((code) => withComments(code, DESCRIBED.has(symbol.name)))),
  ];
  // Two entry points can declare the same alias.
  const listed = new Set<string>();
  const keyOf = (symbol: ts.Symbol) => codeOf(symbol).join();

  const sections = modules.flatMap(({ name, guide, symbols }) => {
    const own = symbols.filter((symbol) => !listed.has(keyOf(symbol)));
    const shared = symbols.filter((symbol) => !own.includes(symbol));
    for (const symbol of own) listed.add(keyOf(symbol));
    return [
      `## ${name}`,
      `See the [guide](../guide/${guide}).`,
      own.map(linkTo).join(", "),
      shared.length === 0 ? "" : `It also exports ${shared.map(linkTo).join(", ")}.`,
      ...own.flatMap(entryOf),
    ];
  });
  return page([
    "# TypeScript SDK",
    `The signatures of everything that these entry points export: ${entries.map(({ name }) => `[\`${name}\`](#${name.replace("/", "")})`).join(", ")}. For brevity, properties omit \`readonly\`, and most optional ones \`| undefined\`.`,
    SHARED_NOTE,
    ...sections,
    "## Supporting types",
    "These types appear in the signatures above, but are not exported. Conditional types, which only guide inference, are omitted.",
    codeBlock(supporting.flatMap(codeOf).map((code) => withComments(code, false))),
  ]);
}

const codeBlock = (parts: readonly string[]) => ["```ts", ...parts, "```"].join("\n");

/** Returns an export's summary, with links to the page that explains it and to its source. */
function descriptionOf(symbol: ts.Symbol): string {
  const [declaration] = declarationsOf(symbol);
  if (declaration === undefined) throw new Error(`${symbol.name} has no declaration`);
  const comment = ts.getJSDocCommentsAndTags(declaration).at(-1)?.getText() ?? "";
  const guide = Object.entries(EXPLANATIONS).find(([, names]) => names.includes(symbol.name));
  const built = path.relative(packageRoot, declaration.getSourceFile().fileName);
  const source = built.replace(/^dist(.*)\.d\.ts$/, "../../src$1.ts");
  return `${summaryOf(comment)} ${guide ? `See ${guide[0]}.` : ""} [Source](${source})`;
}

/** Returns the first sentence of a doc comment, and any that gives a default. */
function summaryOf(comment: string): string {
  const [text = ""] = comment
    .slice("/**".length, -"*/".length)
    .replace(/^ *\* ?/gm, "")
    .replace(/\{@link ([^}]+)\}/g, "`$1`")
    .split(/@\w+ /);
  return text
    .trim()
    .replace(/\s+/g, " ")
    .split(/(?<=\.) (?=[A-Z`])/)
    .filter((sentence, index) => index === 0 || sentence.startsWith("Default"))
    .join(" ");
}

/** Shortens the comments in a declaration to their summaries, or removes them. */
function withComments(code: string, keepsSummaries: boolean): string {
  return code.replace(/\/\*\*.*?\*\/\s*/gs, (comment) =>
    keepsSummaries ? `/** ${summaryOf(comment.trim())} */\n` : "",
  );
}

/** Returns the SDK's own types that `exported` refer to, directly or indirectly. */
function supportingTypes(checker: ts.TypeChecker, exported: ReadonlySet<ts.Symbol>): ts.Symbol[] {
  const found = new Set(exported);
  const visit = (node: ts.Node): void => {
    if (isComputed(node)) return;
    const symbol = ts.isIdentifier(node) ? checker.getSymbolAtLocation(node) : undefined;
    const target = symbol && resolved(checker, symbol);
    const declarations = target === undefined ? [] : declarationsOf(target);
    if (target && declarations.some(isOwnType) && !declarations.some(isConditional))
      found.add(target);
    node.forEachChild(visit);
  };
  // The loop also visits the symbols that `visit` adds.
  for (const symbol of found) declarationsOf(symbol).forEach(visit);
  return [...found].filter((symbol) => !exported.has(symbol)).sort(byName);
}

function isOwnType(declaration: ts.Declaration): boolean {
  const file = path.relative(packageRoot, declaration.getSourceFile().fileName);
  return isNamedType(declaration) && file.startsWith("dist");
}

function isConditional(declaration: ts.Declaration): boolean {
  return ts.isTypeAliasDeclaration(declaration) && ts.isConditionalTypeNode(declaration.type);
}

const declarationsOf = (symbol: ts.Symbol) => symbol.declarations ?? [];
const byName = (a: ts.Symbol, b: ts.Symbol) => a.name.localeCompare(b.name, "en");

function resolved(checker: ts.TypeChecker, symbol: ts.Symbol): ts.Symbol {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
}

/** Returns a module's exports: functions, then classes, then types. */
function exportsOf(program: ts.Program, file: string): ts.Symbol[] {
  const checker = program.getTypeChecker();
  const source = program.getSourceFile(file);
  const module = source && checker.getSymbolAtLocation(source);
  if (module === undefined) throw new Error(`${file} is missing; run npm run setup`);
  const rank = ({ flags }: ts.Symbol) =>
    flags & ts.SymbolFlags.Function ? 0 : flags & ts.SymbolFlags.Value ? 1 : 2;
  return checker
    .getExportsOfModule(module)
    .map((one) => resolved(checker, one))
    .sort((a, b) => rank(a) - rank(b) || byName(a, b));
}

/** Anchors ignore case, so `task` and `Task` need different headings. */
function headingOf({ name, flags }: ts.Symbol): string {
  return flags & ts.SymbolFlags.Function ? `function ${name}` : name;
}

function linkTo(symbol: ts.Symbol): string {
  return `[\`${symbol.name}\`](#${headingOf(symbol).toLowerCase().replace(" ", "-")})`;
}

function signatureOf(
  checker: ts.TypeChecker,
  declaration: ts.Declaration,
  named: readonly ts.Symbol[],
): string {
  const code = isDerived(declaration)
    ? expanded(checker, declaration, named)
    : `${ts.isVariableDeclaration(declaration) ? "const " : ""}${sourceText(checker, declaration)}`;
  return code
    .replace(/^(export )?(declare )?/gm, "")
    .replace(/^ *#private;\n/gm, "")
    .replace(/\breadonly (?=(\w+|"[^"]+")(\??:| =)|\[\w+(:| in) )/g, "")
    .replace(/(?<=\w\?: ([^;{}]|\{[^{}]*\})*) \| undefined;/g, ";")
    .replace(/import\("[^"]+"\)\./g, "");
}

type NamedType = ts.InterfaceDeclaration | ts.TypeAliasDeclaration;

function isNamedType(node: ts.Node): node is NamedType {
  return ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node);
}

/** Whether a type is computed from a value, as `keyof typeof X` and `ValueOf<typeof X>` are. */
function isComputed(node: ts.Node): node is ts.TypeNode {
  return ts.isTypeNode(node) && /^(keyof |\w+<|\()?typeof /.test(node.getText());
}

/** Returns the source of a node as a caller sees it: with computed types resolved, and options not destructured. */
function sourceText(checker: ts.TypeChecker, node: ts.Node): string {
  if (isComputed(node)) return typeText(checker, checker.getTypeFromTypeNode(node));
  if (ts.isObjectBindingPattern(node)) return "options";
  const { text } = node.getSourceFile();
  let result = "";
  let position = node.getStart();
  node.forEachChild((child) => {
    result += text.slice(position, child.getStart()) + sourceText(checker, child);
    position = child.end;
  });
  result += text.slice(position, node.end);
  // Prettier puts an object type on one line only if no line break follows its brace.
  return ts.isTypeLiteralNode(node) ? result.replace(/^\{\s+/, "{ ") : result;
}

/** Whether a type is computed from a field table, so that its source does not show its fields. */
function isDerived(declaration: ts.Declaration): declaration is NamedType {
  const parts = ts.isInterfaceDeclaration(declaration)
    ? (declaration.heritageClauses ?? []).flatMap(({ types }) => [...types])
    : ts.isTypeAliasDeclaration(declaration)
      ? [declaration.type]
      : [];
  return parts.some(isComputed);
}

function expanded(
  checker: ts.TypeChecker,
  declaration: NamedType,
  named: readonly ts.Symbol[],
): string {
  const type = checker.getTypeAtLocation(declaration.name);
  const parameters = declaration.typeParameters?.map((one) => one.getText()).join(", ");
  const name = declaration.name.text + (parameters === undefined ? "" : `<${parameters}>`);
  if (type.isUnion()) return `type ${name} = ${typeText(checker, type)};`;
  return `interface ${name} ${fieldsText(checker, type, named)}`;
}

function fieldsText(checker: ts.TypeChecker, type: ts.Type, named: readonly ts.Symbol[]): string {
  const fields = checker.getPropertiesOfType(type).map((field) => {
    const mark = field.flags & ts.SymbolFlags.Optional ? "?" : "";
    return `${field.name}${mark}: ${fieldTypeText(checker, checker.getTypeOfSymbol(field), named)};`;
  });
  return `{\n${fields.join("\n")}\n}`;
}

/** Refers to a type in `named` by its name, instead of printing its definition again. */
function fieldTypeText(
  checker: ts.TypeChecker,
  type: ts.Type,
  named: readonly ts.Symbol[],
): string {
  const value = checker.getNonNullableType(type);
  const element = checker.isArrayType(value) ? value.getNumberIndexType() : undefined;
  const inner = element ?? value;
  const keysOf = (one: ts.Type) =>
    one
      .getProperties()
      .map(({ name }) => name)
      .sort()
      .join();
  const same = named.find((symbol) => {
    const other = checker.getDeclaredTypeOfSymbol(symbol);
    return (
      declarationsOf(symbol).some(isNamedType) &&
      keysOf(other) !== "" &&
      keysOf(other) === keysOf(inner) &&
      checker.isTypeAssignableTo(other, inner) &&
      checker.isTypeAssignableTo(inner, other)
    );
  });
  const text = typeText(checker, type);
  return same === undefined ? text : text.replace(typeText(checker, inner), same.name);
}

function typeText(checker: ts.TypeChecker, type: ts.Type): string {
  return checker.typeToString(type, undefined, TYPE_FORMAT);
}
