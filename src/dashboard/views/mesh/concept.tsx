// Shows a page of docs/concepts alongside the live mesh. Each page explains an idea and suggests an experiment.
// Pages load on demand.
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { useScrollIntoView } from "../../components/hooks.js";
import { reasonOf } from "../../state/calls.js";
import { currentRoute, hrefOf, setParams } from "../../state/route.js";

/** The URL parameter that names the open page. */
export const LEARN_PARAM = "learn";
const FOLDER = "../../../../docs/concepts/";
const PAGES = import.meta.glob<{ readonly default: string }>("../../../../docs/concepts/*.md");

export const hasPage = (name: string): boolean => `${FOLDER}${name}.md` in PAGES;

export function Concept({ name }: { readonly name: string }) {
  const html = useSignal("");
  const section = useScrollIntoView(name);
  useEffect(() => {
    let isCurrent = true;
    const show = (text: string): void => {
      if (isCurrent) html.value = text;
    };
    const load = PAGES[`${FOLDER}${name}.md`];
    if (load === undefined) show("There is no such page.");
    else
      load().then(
        (page) => show(page.default),
        (error: unknown) => show(escapeHtml(reasonOf(error))),
      );
    return () => {
      isCurrent = false;
    };
  }, [name]);
  return (
    <section ref={section} class="concept" aria-label="Learn">
      <a class="close" href={hrefOf("mesh", currentRoute().id)}>
        Close<span class="unseen"> the page</span>
      </a>
      {/* Generated from the project's own docs at build time (vite.config.ts). */}
      <div onClick={followConceptLink} dangerouslySetInnerHTML={{ __html: html.value }} />
    </section>
  );
}

// A link to another page preserves the selection and the displayed time.
function followConceptLink(event: MouseEvent): void {
  const link = event.target instanceof Element ? event.target.closest("a") : null;
  const page = link?.getAttribute("href")?.split(`${LEARN_PARAM}=`)[1];
  if (page === undefined) return;
  event.preventDefault();
  setParams({ [LEARN_PARAM]: page });
}

const escapeHtml = (text: string): string => text.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
