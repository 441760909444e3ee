// Generates an exercise's starter file: the signatures, contracts and types, without the bodies.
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
import { type Exercise, lessonOf, sharingFileWith } from "../exercises.js";

export const PLACEHOLDER = "// Write your code here.";

export function stubOf(exercise: Exercise): string {
  const implementations = exercise.targets.map((target) =>
    findImplementation(parse(path.join(packageRoot, target.file)), target.name),
  );
  const types = new Map<string, string>();
  for (const implementation of implementations) collectTypes(implementation, types);
  const header = sharingFileWith(exercise)
    .map(
      (one) => `// ${one.title}. Read ${lessonOf(one)}, and check with: npm run lab -- ${one.name}`,
    )
    .join("\n");
  // One-line aliases go last.
  const declarations = [...types.values()].sort(
    (a, b) => Number(b.includes("\n")) - Number(a.includes("\n")),
  );
  return `${[header, ...implementations.map(withoutBodies), ...declarations].join("\n\n")}\n`;
}

function withoutBodies(node: Implementation): string {
  if (ts.isFunctionDeclaration(node)) return signature(node, "");
  if (ts.isInterfaceDeclaration(node)) return classOf(node);
  const methods = node.members
    .filter(ts.isMethodDeclaration)
    .filter((method) => !ts.isPrivateIdentifier(method.name))
    .map((method) => `  ${signature(method, "  ")}`);
  return `${textUpTo(node, node.members.pos)}\n${methods.join("\n\n")}\n}`;
}

/** The interface's property, if it has one, becomes the constructor's parameter. */
function classOf(node: ts.InterfaceDeclaration): string {
  const members = node.members.map((member) => {
    const text = textUpTo(member, member.end).replace(/;$/, "");
    return ts.isPropertySignature(member)
      ? `  constructor(${text}) {}`
      : `  ${text} {\n    ${PLACEHOLDER}\n  }`;
  });
  const head = textUpTo(node, node.members.pos).replace("export interface", "export class");
  return `${head}\n${members.join("\n\n")}\n}`;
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

/** Adds the types that `node` needs, so that the starter file imports nothing. */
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
