// A vertical list of names and values.
import type { ComponentChildren } from "preact";
import { hrefOf } from "../state/route.js";

export function Facts({ children }: { readonly children: ComponentChildren }) {
  return <dl class="facts">{children}</dl>;
}

export interface FactProps {
  readonly name: string;
  readonly children: ComponentChildren;
}

export function Fact({ name, children }: FactProps) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

/** Links to an item of a view. Renders nothing if `id` is null. */
export function LinkFact({ name, view, id }: { name: string; view: string; id: string | null }) {
  if (id === null) return null;
  return (
    <Fact name={name}>
      <a href={hrefOf(view, id)}>{id}</a>
    </Fact>
  );
}
