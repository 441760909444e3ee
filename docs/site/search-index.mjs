// Zensical ranks matching titles first and cannot boost pages, so the copies of an inherited member
// would push the guides out of the first results.
import { readFileSync, writeFileSync } from "node:fs";

/** @typedef {{ location: string, level: number, title: string }} Section */

const MEMBER_LEVEL = 3;
const INHERITED = "Inherited from";

/**
 * Removes inherited TypeScript members from the index, unless their name would disappear from it.
 * @param {string} file
 */
export function pruneSearchIndex(file) {
  /** @type {{ items: Section[] }} */
  const index = JSON.parse(readFileSync(file, "utf8"));

  /** @type {{ heading: Section, details: Section[] }[]} */
  const groups = [];
  for (const section of index.items) {
    if (section.level > MEMBER_LEVEL) groups.at(-1)?.details.push(section);
    else groups.push({ heading: section, details: [] });
  }

  /** @param {{ details: Section[] }} group */
  const isInherited = ({ details }) => details.some(({ title }) => title === INHERITED);
  const declared = new Set(
    groups
      .filter((group) => group.heading.location.includes("/typescript/") && !isInherited(group))
      .map(({ heading }) => heading.title),
  );
  index.items = groups
    .filter((group) => !(isInherited(group) && declared.has(group.heading.title)))
    .flatMap(({ heading, details }) => [heading, ...details])
    .filter(({ title }) => title !== INHERITED);
  writeFileSync(file, JSON.stringify(index));
}
