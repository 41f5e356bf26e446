// Prints the public API of the index.ts in the argument, one fact per line. `make compat` requires each line of a release to
// remain. A new name, optional parameter or option only adds lines. Anything else that a caller can notice changes one.

import { join } from "node:path";
import ts from "typescript";

const entry = process.argv[2] ?? "";
const program = ts.createProgram([entry], {
  strict: true,
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.Node16,
  lib: ["lib.es2023.d.ts", "lib.esnext.disposable.d.ts"],
  types: ["node"],
  typeRoots: [join(__dirname, "../../node_modules/@types")],
});
const checker = program.getTypeChecker();

const text = (type: ts.Type): string =>
  checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation | ts.TypeFormatFlags.InTypeAlias);
const isOwn = (node: ts.Node | undefined): boolean =>
  node !== undefined && !node.getSourceFile().isDeclarationFile && !ts.getJSDocTags(node).some((t) => t.tagName.text === "internal");

function describeSignatures(name: string, signatures: readonly ts.Signature[]): void {
  for (const signature of signatures.filter(({ declaration }) => isOwn(declaration))) {
    const required = signature.parameters.filter(
      ({ valueDeclaration: node }) => node && ts.isParameter(node) && !node.dotDotDotToken && !checker.isOptionalParameter(node),
    );
    console.log(`${name} requires ${required.length} arguments and returns ${text(signature.getReturnType())}`);
    signature.parameters.forEach((parameter, i) => console.log(`${name} takes ${text(checker.getTypeOfSymbol(parameter))} at ${i}`));
  }
}

function describeMembers(name: string, type: ts.Type): void {
  const members = type.getProperties().filter((member) => !member.name.startsWith("#") && isOwn(member.valueDeclaration));
  const isOptional = (member: ts.Symbol): boolean => (member.flags & ts.SymbolFlags.Optional) !== 0;
  for (const member of members) {
    const [path, memberType] = [`${name}.${checker.symbolToString(member)}`, checker.getTypeOfSymbol(member)];
    if (member.flags & ts.SymbolFlags.Method) describeSignatures(path, memberType.getCallSignatures());
    else console.log(`${path}${isOptional(member) ? "?" : ""}: ${text(memberType)}`);
  }
  // Callers write options, so a new one must be optional.
  if (name.endsWith("Options")) console.log(`${name} requires [${members.flatMap((m) => (isOptional(m) ? [] : m.name)).join()}]`);
}

function describeBases(name: string, type: ts.Type): void {
  for (const base of type.getBaseTypes() ?? []) {
    console.log(`${name} extends ${text(base)}`);
    describeBases(name, base);
  }
}

const source = program.getSourceFile(entry);
const index = source && checker.getSymbolAtLocation(source);
if (!index) throw new Error(`${entry} is not a module`);
for (const exported of checker.getExportsOfModule(index)) {
  const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  const { name } = exported;
  const type = checker.getDeclaredTypeOfSymbol(symbol);
  console.log(`${name} is ${symbol.flags & ts.SymbolFlags.Value ? "a value" : "a type"}`);
  if (symbol.flags & ts.SymbolFlags.TypeAlias) console.log(`${name} = ${text(type)}`);
  if (symbol.flags & ts.SymbolFlags.Class) describeSignatures(`new ${name}`, checker.getTypeOfSymbol(symbol).getConstructSignatures());
  describeBases(name, type);
  describeMembers(name, type);
}
