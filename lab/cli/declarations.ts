// Finds declarations in the project's source.
import { readFileSync } from "node:fs";
import path from "node:path";
import ts from "typescript";

export type Implementation = ts.FunctionDeclaration | ts.ClassDeclaration | ts.InterfaceDeclaration;
export type TypeDeclaration = ts.InterfaceDeclaration | ts.TypeAliasDeclaration;

export function parse(file: string, text: string = readFileSync(file, "utf8")): ts.SourceFile {
  return ts.createSourceFile(file, text, ts.ScriptTarget.Latest, true);
}

/** @throws if the file declares no such function, class or interface */
export function findImplementation(source: ts.SourceFile, name: string): Implementation {
  const found = source.statements
    .filter(
      (node) =>
        ts.isFunctionDeclaration(node) ||
        ts.isClassDeclaration(node) ||
        ts.isInterfaceDeclaration(node),
    )
    .find((node) => node.name?.text === name);
  if (found !== undefined) return found;
  throw new Error(`${source.fileName} does not declare ${name}; update lab/exercises.ts`);
}

/** Follows relative imports. Returns undefined for a built-in type. */
export function findType(source: ts.SourceFile, name: string): TypeDeclaration | undefined {
  for (const node of source.statements) {
    const isType = ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node);
    if (isType && node.name.text === name) return node;
    if (!ts.isImportDeclaration(node) || !ts.isStringLiteral(node.moduleSpecifier)) continue;
    const bindings = node.importClause?.namedBindings;
    if (bindings === undefined || !ts.isNamedImports(bindings)) continue;
    if (!bindings.elements.some((element) => element.name.text === name)) continue;
    const file = node.moduleSpecifier.text.replace(/\.js$/, ".ts");
    return findType(parse(path.resolve(path.dirname(source.fileName), file)), name);
  }
  return undefined;
}

/** The names of the types that a node refers to outside function bodies. */
export function referencedTypes(node: ts.Node): string[] {
  if (ts.isBlock(node)) return [];
  const names = ts.isTypeReferenceNode(node) ? [node.typeName.getText()] : [];
  if (ts.isExpressionWithTypeArguments(node)) names.push(node.expression.getText());
  node.forEachChild((child) => {
    names.push(...referencedTypes(child));
  });
  return names;
}
