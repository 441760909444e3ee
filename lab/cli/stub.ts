// Generates an exercise's scratch file: the real signatures, contracts and types, without the bodies.
import path from "node:path";
import ts from "typescript";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import {
  findImplementation,
  findType,
  type Implementation,
  parse,
  referencedTypes,
  type TypeDeclaration,
} from "./declarations.js";
import type { Exercise } from "../exercises.js";

export const PLACEHOLDER = "// Write your code here.";

export function stubOf({ name, title, page, targets }: Exercise): string {
  const implementations = targets.map((target) =>
    findImplementation(parse(path.join(packageRoot, target.file)), target.name),
  );
  const types = new Map<string, string>();
  for (const implementation of implementations) collectTypes(implementation, types);
  const header = `// ${title}: see ${page}.\n// Check your code with: npm run lab -- ${name}`;
  // One-line aliases go last.
  const declarations = [...types.values()].sort(
    (a, b) => Number(b.includes("\n")) - Number(a.includes("\n")),
  );
  return `${[header, ...implementations.map(withoutBodies), ...declarations].join("\n\n")}\n`;
}

function withoutBodies(node: Implementation): string {
  if (ts.isFunctionDeclaration(node)) return signature(node, "");
  const methods = node.members
    .filter(ts.isMethodDeclaration)
    .filter((method) => !ts.isPrivateIdentifier(method.name))
    .map((method) => `  ${signature(method, "  ")}`);
  return `${textUpTo(node, node.members.pos)}\n${methods.join("\n\n")}\n}`;
}

function signature(node: ts.FunctionDeclaration | ts.MethodDeclaration, indent: string): string {
  const head = textUpTo(node, node.body?.getStart() ?? node.end);
  return `${head}{\n${indent}  ${PLACEHOLDER}\n${indent}}`;
}

/** Starts at the node's doc comment. */
function textUpTo(node: ts.Node, end: number): string {
  const source = node.getSourceFile();
  return source.text.slice(node.getStart(source, true), end);
}

/** Adds the types that `node` needs, so that the scratch file imports nothing. */
function collectTypes(node: ts.Node, types: Map<string, string>): void {
  for (const name of referencedTypes(node)) {
    const declaration = types.has(name) ? undefined : findType(node.getSourceFile(), name);
    if (declaration === undefined) continue;
    const primitive = brandedPrimitive(declaration);
    if (primitive === undefined) {
      types.set(name, textUpTo(declaration, declaration.end).replace(/^export /m, ""));
      collectTypes(declaration, types);
    } else {
      types.set(name, `type ${name} = ${primitive};`);
    }
  }
}

/** The `number` in `Branded<number, "Term">`. A brand would force the learner to write casts. */
function brandedPrimitive(node: TypeDeclaration): string | undefined {
  if (!ts.isTypeAliasDeclaration(node) || !ts.isTypeReferenceNode(node.type)) return undefined;
  const { typeName, typeArguments } = node.type;
  return typeName.getText() === "Branded" ? typeArguments?.[0]?.getText() : undefined;
}
