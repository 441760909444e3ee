// What every page of the reference has around it. The pages have no script, and load nothing: their style
// stands in them, and their policy allows that one style alone.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { Html, html } from "./html.js";

const STYLE = readFileSync(new URL("./page.css", import.meta.url), "utf8");

// Its policy goes by the very text: nothing may be put around it.
const STYLE_ELEMENT = new Html(`<style>${STYLE}</style>`);

/** Headers of a page. */
export const PAGE_HEADERS: Readonly<Record<string, string>> = {
  "content-type": "text/html; charset=utf-8",
  "content-security-policy": [
    "default-src 'none'",
    `style-src 'sha256-${createHash("sha256").update(STYLE).digest("base64")}'`,
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
  ].join("; "),
};

/** Something that the navigation leads to. */
export interface Place {
  readonly id: string;
  readonly title: string | Html;
  readonly below?: readonly Place[];
}

export interface Page {
  readonly title: string;
  readonly path: "/docs" | "/docs/grpc";
  readonly places: readonly Place[];
  readonly main: Html;
}

const PAGES = [
  { path: "/docs", title: "HTTP" },
  { path: "/docs/grpc", title: "gRPC" },
  { path: "/openapi.json", title: "OpenAPI" },
  { path: "/", title: "Dashboard" },
];

/** The text of a page. */
export function pageText({ title, path, places, main }: Page): string {
  // Relative links work under any path prefix.
  const root = path === "/docs" ? "." : "..";
  const links = PAGES.map((page) =>
    page.path === path
      ? html`<a href="${root}${page.path}" aria-current="page">${page.title}</a>`
      : html`<a href="${root}${page.path}">${page.title}</a>`,
  );
  return html`<!doctype html>
    <html lang="en">
      <head>
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width, initial-scale=1" />
        <meta name="color-scheme" content="light dark" />
        <title>${title}</title>
        ${STYLE_ELEMENT}
      </head>
      <body>
        <header>
          <b>taskmesh</b>
          <nav aria-label="Pages">${links}</nav>
        </header>
        <nav class="places" aria-label="On this page">${listOf(places)}</nav>
        <main>${main}</main>
      </body>
    </html>`.text;
}

function listOf(places: readonly Place[]): Html {
  return html`<ul>
    ${places.map(
      ({ id, title, below }) =>
        html`<li>
          <a href="#${id}">${title}</a>${below === undefined ? undefined : listOf(below)}
        </li>`,
    )}
  </ul>`;
}
