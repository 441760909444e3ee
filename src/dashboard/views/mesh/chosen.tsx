// The node or link that was chosen in the ring: what is known of it, and what can be done to it.
import { useInSight } from "../../pieces/in-sight.js";
import type { Moment } from "../../state/frame.js";
import { currentRoute, hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { ChosenLink } from "./chosen-link.js";
import { ChosenNode } from "./chosen-node.js";
import { LEARN } from "./concept.js";
import { linksOf } from "./places.js";

export function Chosen({ moment, id }: { readonly moment: Moment; readonly id: string }) {
  const { frame } = moment;
  const { params } = currentRoute();
  const section = useInSight(id);
  const node = frame.nodes.find((one) => one.id === id);
  const link = linksOf(frame).find(({ a, b }) => `${a}~${b}` === id);
  const canAct = canDo(moment, "admin");
  return (
    <section ref={section} class="chosen" aria-labelledby="chosen">
      <header>
        <h2 id="chosen">{link === undefined ? id : `${link.a} – ${link.b}`}</h2>
        <a class="close" href={hrefOf("mesh", null, { [LEARN]: params[LEARN] ?? null })}>
          Close
        </a>
      </header>
      {node === undefined ? null : <ChosenNode node={node} frame={frame} canAct={canAct} />}
      {link === undefined ? null : (
        <ChosenLink link={link} canAct={canAct && frame.chaos.enabled} />
      )}
      {node === undefined && link === undefined ? (
        <p>It is not part of the mesh at this time.</p>
      ) : null}
    </section>
  );
}
