// Expands the Lua macros that depend on the run state's layout (records/state-layout.ts). They are expanded when
// a script is assembled, so they cost nothing at run time.
//
//   --- @state-fields            declares each field's position, STATE_FIELD_COUNT and STATE_FORMAT
//   STATE_VALUES(s)              the arguments of `struct.pack` for the state `s`
//   NEW_STATE { NAME = value }   a state whose other fields are 0 or ""; a value cannot contain a comma
import { FIELD, FIELDS } from "./records/state-layout.js";

const DECLARATIONS = [
  ...FIELDS.map(({ name, index }) => `local ${name} = ${index + 1}`),
  `local STATE_FIELD_COUNT = ${FIELDS.length}`,
  `local STATE_FORMAT = ">${FIELDS.map(({ format }) => format).join("")}"`,
].join("\n");

/** @throws if NEW_STATE names an unknown field */
export function expandStateMacros(source: string): string {
  return source
    .replace(/^--- @state-fields$/m, DECLARATIONS)
    .replace(/\bSTATE_VALUES\((\w+)\)/g, (_macro, state: string) => packArguments(state))
    .replace(/\bNEW_STATE \{([^}]*)\}/g, (_macro, body: string) => tableConstructor(body));
}

function packArguments(state: string): string {
  return FIELDS.map(({ index, isString }) => {
    const value = `${state}[${index + 1}]`;
    return isString ? `#${value}, ${value}` : value;
  }).join(", ");
}

/** Lists the values by position, so that Lua allocates the table once, as an array. */
function tableConstructor(body: string): string {
  const values: string[] = FIELDS.map(({ isString }) => (isString ? '""' : "0"));
  for (const item of body.split(",").map((text) => text.trim())) {
    if (item === "") continue;
    const [, name = "", value = ""] = /^(\w+) = (.+)$/.exec(item) ?? [];
    if (!Object.hasOwn(FIELD, name)) {
      throw new Error(`NEW_STATE: expected "<field of state-layout.ts> = <value>", got "${item}"`);
    }
    values[FIELD[name as keyof typeof FIELD].index] = value;
  }
  return `{ ${values.join(", ")} }`;
}
