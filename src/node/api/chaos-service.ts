// Implements mesh.v1.ChaosService, which injects faults into this node's links if that is enabled.
import { checkPeer, InvalidLinkRule, noImpairment } from "../../rpc/links/link-rule.js";
import { CHAOS_DISABLED } from "../../rpc/links/link-table.js";
import { QueueError } from "../../contract/errors.js";
import type { LinkControl, LinkPair } from "../../rpc/links/link-control.js";
import { invalidRuleError, internalRule, wireRule } from "../../rpc/links/link-rule-codec.js";
import type { Handlers } from "./handlers.js";

/** @param control undefined if chaos is disabled, in which case every call is rejected */
export function chaosHandlers(control: LinkControl | undefined, nodeId: string): Handlers<"chaos"> {
  const withControl = async <T>(use: (control: LinkControl) => Promise<T> | T): Promise<T> => {
    if (control === undefined) throw new QueueError("chaos_disabled", CHAOS_DISABLED);
    try {
      return await use(control);
    } catch (error) {
      throw error instanceof InvalidLinkRule ? invalidRuleError(error) : error;
    }
  };
  return {
    setLink: ({ rule = wireRule(noImpairment("", "")), both, hereOnly }) =>
      withControl(async (links) => {
        if (!hereOnly) return links.set(internalRule(rule), both);
        links.setLocal(internalRule(rule), both);
        return { at: [nodeId], unreachable: [] };
      }),
    listLinks: () => withControl((links) => ({ links: links.localRules() })),
    healLinks: ({ hereOnly, ...pair }) =>
      withControl(async (links) => {
        const selected = selectedPair(pair);
        if (!hereOnly) return links.heal(selected);
        links.healLocal(selected);
        return { at: [nodeId], unreachable: [] };
      }),
  };
}

function selectedPair({ from, to, both }: LinkPair): LinkPair | undefined {
  if (from === "" && to === "") return undefined;
  checkPeer("from", from);
  checkPeer("to", to);
  return { from, to, both };
}
