// Adds counters to the leader's source when the simulation is compiled, so that the product needs none.
import { parseAst } from "rolldown/parseAst";

/**
 * Makes each `if` statement of a module count the times that its condition holds; see `branchCounts` in coverage.ts.
 * A branch is named after its file and condition.
 *
 * @param {string} file
 * @param {string} source
 */
export function countBranches(file, source) {
  /** @type {{ start: number, end: number }[]} */
  const tests = [];
  /** @param {any} node */
  const visit = (node) => {
    if (node?.type === "IfStatement") tests.push(node.test);
    if (typeof node === "object" && node !== null) Object.values(node).forEach(visit);
  };
  visit(parseAst(source, { lang: "ts" }));
  const conditions = tests.map(({ start, end }) => source.slice(start, end).replace(/\s+/g, " "));
  const names = conditions.map((condition, position) => {
    const earlier = conditions.slice(0, position).filter((other) => other === condition).length;
    return `${file}: ${condition}${earlier > 0 ? ` (${earlier + 1})` : ""}`;
  });
  const insertions = tests.flatMap(({ start, end }, position) => [
    { at: start, text: "(" },
    { at: end, text: `) && ++$branches[${position}].count` },
  ]);
  let counting = source;
  for (const { at, text } of insertions.sort((a, b) => b.at - a.at))
    counting = counting.slice(0, at) + text + counting.slice(at);
  return `import { declareBranches } from "/test/simulation/queue/coverage.ts";
const $branches = declareBranches(${JSON.stringify(names)});
${counting}`;
}
