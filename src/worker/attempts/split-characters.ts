// Text that is streamed in slices can split a character into its two surrogates, and JSON in UTF-8 cannot hold one.
// The first half therefore waits for the string that continues it, so that readers can join the chunks.
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import { jsonText } from "./outcome.js";

/** JSON.stringify escapes a surrogate only if it is unpaired. */
const ESCAPED_SURROGATE = /\\ud[89a-f]/;
const LEADING_HALF = /[\uD800-\uDBFF]$/;
const TRAILING_HALF = /^[\uDC00-\uDFFF]/;

const MAX_HALVES = 100;

/** Where a string is in its chunk. */
interface Place {
  readonly path: string;
  /** The step and the numbers around the string, such as a choice's index. They tell interleaved texts apart. */
  readonly source: string;
}

export class SplitCharacters {
  readonly #halves: (Place & { readonly half: string })[] = [];

  /** Returns the chunk with whole characters only. A half that has no partner becomes U+FFFD, or is dropped. */
  join(json: string, step = ""): string {
    if (!ESCAPED_SURROGATE.test(json)) return json;
    return JSON.stringify(this.#joined(JSON.parse(json), { path: "", source: step }));
  }

  #joined(value: unknown, place: Place): unknown {
    if (typeof value === "string") return this.#whole(value, place);
    if (typeof value !== "object" || value === null) return value;
    const numbers = Object.values(value).filter((one) => typeof one === "number");
    const source = `${place.source}/${numbers.join()}`;
    const entries = Object.entries(value).map(
      ([key, one]) => [key, this.#joined(one, { path: `${place.path}.${key}`, source })] as const,
    );
    return Array.isArray(value) ? entries.map(([, one]) => one) : Object.fromEntries(entries);
  }

  #whole(slice: string, place: Place): string {
    const text = TRAILING_HALF.test(slice) ? this.#takeHalf(place) + slice : slice;
    if (!LEADING_HALF.test(text)) return text.toWellFormed();
    if (this.#halves.push({ ...place, half: text.slice(-1) }) > MAX_HALVES) this.#halves.shift();
    return text.slice(0, -1).toWellFormed();
  }

  /** The latest half whose place is most alike. */
  #takeHalf({ path, source }: Place): string {
    const ranks = this.#halves.map((one) =>
      one.path === path ? 1 + Number(one.source === source) : 0,
    );
    return this.#halves.splice(ranks.lastIndexOf(Math.max(...ranks)), 1)[0]?.half ?? "";
  }
}

/** The JSON of a chunk, before `SplitCharacters`. @throws TypeError for one that the mesh would reject */
export function chunkOf(value: unknown): string {
  const json = jsonText("ctx.stream: chunk", value, STREAM_LIMITS.chunkBytes);
  const fault = jsonFaultOf(ESCAPED_SURROGATE.test(json) ? new SplitCharacters().join(json) : json);
  if (fault === undefined) return json;
  throw new TypeError(`ctx.stream: ${["chunk", ...fault.path].join(".")} ${fault.problem}`);
}
