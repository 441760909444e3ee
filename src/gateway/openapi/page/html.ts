// An HTML template tag. Interpolated values are escaped unless they are `Html`.

/** Markup that must not be escaped. */
export class Html {
  constructor(readonly text: string) {}
}

/** An interpolated value. Undefined renders nothing. */
type Part = string | number | Html | undefined | readonly Part[];

const ENTITIES: Readonly<Record<string, string>> = {
  "&": "&amp;",
  "<": "&lt;",
  ">": "&gt;",
  '"': "&quot;",
  "'": "&#39;",
};

export function html(strings: TemplateStringsArray, ...parts: readonly Part[]): Html {
  // Strip the template's indentation.
  const texts = strings.map((text) => text.replace(/\n\s+/g, "\n"));
  return new Html(texts.map((text, at) => text + textOf(parts[at])).join(""));
}

/** Renders paragraphs, with backticks marking code. */
export function prose(text: string | undefined): Html {
  const paragraphs = (text ?? "").split(/\n\n+/).filter((paragraph) => paragraph !== "");
  return html`${paragraphs.map((paragraph) => html`<p>${inline(paragraph)}</p>`)}`;
}

/** Renders inline text, with backticks marking code. */
function inline(text: string): readonly Part[] {
  return text.split("`").map((part, at) => (at % 2 === 0 ? part : html`<code>${part}</code>`));
}

function textOf(part: Part): string {
  if (part === undefined) return "";
  if (part instanceof Html) return part.text;
  if (typeof part === "object") return part.map(textOf).join("");
  return String(part).replace(/[&<>"']/g, (character) => ENTITIES[character] ?? "");
}

export interface Field {
  readonly name: string;
  readonly type: Html;
  readonly description: string | undefined;
}

/** A definition list of fields, enum values or error codes. */
export function fieldList(fields: readonly Field[]): Html {
  const items = fields.map(
    ({ name, type, description }) =>
      html`<dt><code>${name}</code> <small>${type}</small></dt>
        <dd>${prose(description)}</dd>`,
  );
  return html`<dl>${items}</dl>`;
}
