// Renders the pages of SDK signatures from what the packages export.
import { execFileSync } from "node:child_process";
import path from "node:path";
import ts from "typescript";
import manifest from "../../package.json" with { type: "json" };
import { packageRoot } from "./built-cli.js";
import { page } from "./reference-pages.js";

/** The sections of each entry point. A section has the exports of its files, and links to the page that explains them. */
const SUBJECTS = {
  client: [
    ["Client", "client", ["connect", "client", "task-handle", "open-calls", "task-submitter"]],
    ["Task options", "client", ["submission", "submit-many", "duplicates"]],
    ["Reading tasks", "managing-tasks", ["task", "task-filter", "task-changes"]],
    ["Bulk actions", "managing-tasks", ["bulk-actions", "bulk-preview"]],
    ["Live output", "streams", ["stream-item", "task-stream"]],
    ["Queues", "priorities", ["queues"]],
    ["Keys and limits", "limits", ["limits"]],
    ["Schedules", "schedules", ["schedules"]],
    ["Task types", "client", ["define-tasks", "standard-schema", "as-json"]],
    ["Connections", "client", ["connection-options", "credentials", "mesh-location"]],
    ["Client errors", "client", ["client-errors"]],
  ],
  worker: [
    ["Worker", "workers", ["create-worker", "worker-options", "messages", "registry-lookup"]],
    ["Handlers", "handlers", ["handlers", "handler", "submission"]],
    ["Workflows", "steps", ["declaration", "error-classes"]],
    ["Batches", "batches", ["batch-handler"]],
    ["Unit tests", "testing", ["fake-context"]],
  ],
  testing: [["Test mesh", "testing", ["test-mesh"]]],
  outbox: [["Outbox", "outbox", ["outbox", "start-relay", "schema"]]],
  bullmq: [["BullMQ", "bullmq", ["factory", "names"]]],
} satisfies Record<string, Subject[]>;

type Subject = [title: string, guide: string, files: string[]];

/** The guides send their readers here for the members of these types, so each member keeps its summary. */
const DESCRIBED = new Set([
  "Client",
  "HandlerContext",
  "TestMesh",
  "TestMeshOptions",
  "WorkerOptions",
]);

/** These types only guide inference, so their summaries say more than their definitions. */
const INFERRING = new Set([
  "AsJson",
  "ContextOf",
  "DataOf",
  "FallbackHandler",
  "HandledDataOf",
  "HandlersOf",
  "InferTaskType",
  "InputOf",
  "Outcomes",
  "OutputOf",
  "ResultOf",
  "ReturnedOf",
  "StandardSchema",
]);

/** Prints the definition of a type in full, instead of its name. */
const TYPE_FORMAT =
  ts.TypeFormatFlags.NoTruncation |
  ts.TypeFormatFlags.InTypeAlias |
  ts.TypeFormatFlags.UseAliasDefinedOutsideCurrentScope;

const SHARED_NOTE =
  "Each section links to its sources, which have the full comments that your editor and the [site](../../CONTRIBUTING.md#the-manual) show. The [HTTP API](http-api.md#tasks) explains the options, fields and limits of tasks.";

/** The content of docs/reference/python-sdk.md. */
export function pythonSdkPage(): Promise<string> {
  const script = path.join(packageRoot, "test/support/python-signatures.py");
  const source = path.join(packageRoot, "clients/python/src");
  return page([
    "# Python SDK",
    "The signatures of everything that the [Python package](../guide/python.md) exports. For brevity, they omit `self`, `-> None`, and `| None` if that is the default. `= ...` marks an argument that you can omit. An overloaded method appears in its most general form, and the methods after `# asyncio:` have the signatures of their blocking variants.",
    SHARED_NOTE,
    execFileSync("python3", [script, source], { encoding: "utf8" }),
  ]);
}

/** The content of docs/reference/typescript-sdk.md. It reads the type declarations of the build. */
export function typescriptSdkPage(): Promise<string> {
  const entries = Object.entries<Subject[]>(SUBJECTS).map(([name, subjects]) => {
    const { types } = manifest.exports[`./${name as keyof typeof SUBJECTS}`];
    return { name: `taskmesh/${name}`, subjects, file: path.join(packageRoot, types) };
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
  const entryOf = (symbol: ts.Symbol) => {
    const code = codeOf(symbol).map((one) => withComments(one, DESCRIBED.has(symbol.name)));
    return commentOf(symbol) + code.join("\n");
  };
  const sectionOf = ([title, guide, files]: Subject, symbols: readonly ts.Symbol[]) => {
    const members = files.flatMap((file) => symbols.filter((one) => fileOf(one) === file));
    const sources = new Set(members.map((one) => `[${fileOf(one)}.ts](${sourceOf(one)})`));
    return [
      `### ${title}`,
      `[Guide](../guide/${guide}.md). Sources: ${[...sources].join(", ")}.`,
      codeBlock(members.map(entryOf).join("\n\n")),
    ];
  };
  // Two entry points can declare the same alias.
  const listed = new Set<string>();
  const keyOf = (symbol: ts.Symbol) => codeOf(symbol).join();

  const sections = modules.flatMap(({ name, subjects, symbols }) => {
    const own = symbols.filter((symbol) => !listed.has(keyOf(symbol)));
    const shared = symbols.filter((one) => !own.includes(one)).map((one) => `\`${one.name}\``);
    for (const symbol of own) listed.add(keyOf(symbol));
    const unplaced = own.find(
      (one) => !subjects.some(([, , files]) => files.includes(fileOf(one))),
    );
    if (unplaced) throw new Error(`add "${fileOf(unplaced)}" to the SUBJECTS of ${name}`);
    return [
      `## ${name}`,
      shared.length === 0 ? "" : `It also exports ${shared.join(", ")}.`,
      ...subjects.flatMap((subject) => sectionOf(subject, own)),
    ];
  });
  return page([
    "# TypeScript SDK",
    "The signatures of everything that the package exports. For brevity, they omit `readonly` and most `| undefined`. `Types` stands for your application's `TaskTypes`, and `Inferred` for a definition that only guides inference.",
    SHARED_NOTE,
    ...sections,
    "## Supporting types",
    "These types appear in the signatures above, but are not exported.",
    codeBlock(withComments(supporting.flatMap(codeOf).join("\n"), false)),
  ]);
}

const codeBlock = (code: string) => ["```ts", code, "```"].join("\n");

function declarationOf(symbol: ts.Symbol): ts.Declaration {
  const [declaration] = declarationsOf(symbol);
  if (declaration === undefined) throw new Error(`${symbol.name} has no declaration`);
  return declaration;
}

/** Returns the path of a symbol's source file, relative to the page. */
function sourceOf(symbol: ts.Symbol): string {
  const built = path.relative(packageRoot, declarationOf(symbol).getSourceFile().fileName);
  return built.replace(/^dist(.*)\.d\.ts$/, "../../src$1.ts");
}

const fileOf = (symbol: ts.Symbol) => path.basename(sourceOf(symbol), ".ts");

function commentOf(symbol: ts.Symbol): string {
  const comment = ts.getJSDocCommentsAndTags(declarationOf(symbol)).at(-1);
  return comment === undefined ? "" : `// ${summaryOf(comment.getText())}\n`;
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
    keepsSummaries ? `// ${summaryOf(comment.trim())}\n` : "",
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
  for (const symbol of found) {
    if (!INFERRING.has(symbol.name)) declarationsOf(symbol).forEach(visit);
  }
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

function signatureOf(
  checker: ts.TypeChecker,
  declaration: ts.Declaration,
  named: readonly ts.Symbol[],
): string {
  if (isNamedType(declaration) && INFERRING.has(declaration.name.text)) {
    const parameters = declaration.typeParameters?.map(({ name }) => name.text).join(", ");
    return `type ${declaration.name.text}<${parameters}> = Inferred;`;
  }
  const code = isDerived(declaration)
    ? expanded(checker, declaration, named)
    : `${ts.isVariableDeclaration(declaration) ? "const " : ""}${sourceText(checker, declaration)}`;
  return code
    .replace(/^(export )?(declare )?/gm, "")
    .replace(/^ *#private;\n/gm, "")
    .replace(/\breadonly /g, "")
    .replace(/^ *name = "\w+";\n/gm, "")
    .replace(/(const )?\bTypes extends TaskTypes( = TaskTypes)?/g, "Types")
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
