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

/** Prints the definition of a type in full, instead of its name. */
const TYPE_FORMAT =
  ts.TypeFormatFlags.NoTruncation |
  ts.TypeFormatFlags.InTypeAlias |
  ts.TypeFormatFlags.UseAliasDefinedOutsideCurrentScope;

const LIMITS_NOTE =
  "See also the limits of [atomic batches](http-api.md#atomic-batches), and the options that wait for a [mesh version](../operations/upgrades.md#mesh-version) during an upgrade.";

/** The content of docs/reference/python-sdk.md. */
export function pythonSdkPage(): Promise<string> {
  const script = path.join(packageRoot, "test/support/python-signatures.py");
  const source = path.join(packageRoot, "clients/python/src");
  return page([
    "# Python SDK",
    "The signatures of everything that the Python package exports. For an introduction, see the [Python guide](../guide/python.md). A `Duration` is a number of seconds or a `timedelta`.",
    LIMITS_NOTE,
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
  const listed = new Set<ts.Symbol>();
  const entryOf = (symbol: ts.Symbol) => [
    `### ${headingOf(symbol)}`,
    ["```ts", ...declarationsOf(symbol).map((one) => signatureOf(checker, one)), "```"].join("\n"),
  ];

  const sections = modules.flatMap(({ name, guide, symbols }) => {
    const own = symbols.filter((symbol) => !listed.has(symbol));
    const shared = symbols.filter((symbol) => listed.has(symbol));
    for (const symbol of own) listed.add(symbol);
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
    `The signatures of everything that these entry points export: ${entries.map(({ name }) => `[\`${name}\`](#${name.replace("/", "")})`).join(", ")}. For brevity, \`| undefined\` is omitted from most optional properties.`,
    LIMITS_NOTE,
    ...sections,
    "## Supporting types",
    "These types appear in the signatures above, but are not exported.",
    ...supportingTypes(checker, listed).flatMap(entryOf),
  ]);
}

/** Returns the SDK's own types that `exported` refer to, directly or indirectly. */
function supportingTypes(checker: ts.TypeChecker, exported: ReadonlySet<ts.Symbol>): ts.Symbol[] {
  const found = new Set(exported);
  const visit = (node: ts.Node): void => {
    if (isComputed(node)) return;
    const symbol = ts.isIdentifier(node) ? checker.getSymbolAtLocation(node) : undefined;
    const target = symbol && resolved(checker, symbol);
    if (target && declarationsOf(target).some(isOwnType)) found.add(target);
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

function signatureOf(checker: ts.TypeChecker, declaration: ts.Declaration): string {
  const comment = ts.getJSDocCommentsAndTags(declaration).at(-1)?.getText() ?? "";
  const code = isDerived(declaration)
    ? expanded(checker, declaration)
    : `${ts.isVariableDeclaration(declaration) ? "const " : ""}${sourceText(checker, declaration)}`;
  return `${comment}\n${code}`
    .replace(/^(export )?(declare )?/gm, "")
    .replace(/^ *#private;\n/gm, "")
    .replace(/(?<=\w\?: .*) \| undefined;$/gm, ";")
    .replace(/\{@link ([^}]+)\}/g, "`$1`")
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

/** Returns the source of a node, with each computed type replaced by its result. */
function sourceText(checker: ts.TypeChecker, node: ts.Node): string {
  if (isComputed(node)) return typeText(checker, checker.getTypeFromTypeNode(node));
  const { text } = node.getSourceFile();
  let result = "";
  let position = node.getStart();
  node.forEachChild((child) => {
    result += text.slice(position, child.getStart()) + sourceText(checker, child);
    position = child.end;
  });
  return result + text.slice(position, node.end);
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

function expanded(checker: ts.TypeChecker, declaration: NamedType): string {
  const type = checker.getTypeAtLocation(declaration.name);
  const parameters = declaration.typeParameters?.map((one) => one.getText()).join(", ");
  const name = declaration.name.text + (parameters === undefined ? "" : `<${parameters}>`);
  if (type.isUnion()) return `type ${name} = ${typeText(checker, type)};`;
  return `interface ${name} ${fieldsText(checker, type)}`;
}

function fieldsText(checker: ts.TypeChecker, type: ts.Type): string {
  const fields = checker.getPropertiesOfType(type).map((field) => {
    const comment = ts.displayPartsToString(field.getDocumentationComment(checker));
    const mark = field.flags & ts.SymbolFlags.Optional ? "?" : "";
    const line = `${field.name}${mark}: ${typeText(checker, checker.getTypeOfSymbol(field))};`;
    return comment === "" ? line : `/** ${comment.replaceAll("\n", " ")} */\n${line}`;
  });
  return `{\n${fields.join("\n")}\n}`;
}

function typeText(checker: ts.TypeChecker, type: ts.Type): string {
  return checker.typeToString(type, undefined, TYPE_FORMAT);
}
