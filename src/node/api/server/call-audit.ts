// Writes the audit entries of one gRPC call. A stream that carries calls gets an entry for each of them.
import { status } from "@grpc/grpc-js";
import type { StreamedRequest, StreamedResponse } from "../../../rpc/transport/call-stream.js";
import type { AuditedCall, AuditLog } from "../../../security/access/audit-log.js";
import { CARRIED_PATHS, carriedStatus } from "./carried-calls.js";

export class CallAudit {
  readonly #write: (target: string, outcome: string) => void;
  readonly #isCarrier: boolean;
  /** The carried calls that have no response yet. A caller may repeat an ID. */
  readonly #carried: { readonly id: number; readonly target: string }[] = [];
  #target = "";

  constructor(log: AuditLog, path: string, { who, from }: Pick<AuditedCall, "who" | "from">) {
    const call = (CARRIED_PATHS.get(path) ?? path).slice(1);
    this.#isCarrier = CARRIED_PATHS.has(path);
    this.#write = (target, outcome) => log.write({ who, call, target, from, outcome });
  }

  onRequest(message: unknown): void {
    if (this.#isCarrier) {
      const { id, request } = message as StreamedRequest<unknown>;
      this.#carried.push({ id, target: targetOf(request) });
    } else {
      this.#target ||= targetOf(message);
    }
  }

  onResponse(message: unknown): void {
    const response = message as StreamedResponse<unknown>;
    const outcome = this.#isCarrier ? carriedStatus(response) : undefined;
    if (outcome === undefined) return;
    const at = this.#carried.findIndex(({ id }) => id === response.id);
    this.#write(this.#carried.splice(at, 1)[0]?.target ?? "", outcome);
  }

  onStatus(code: status): void {
    if (!this.#isCarrier || code !== status.OK) this.#write(this.#target, status[code]);
  }
}

/** The ID or name that a request refers to. */
function targetOf(message: unknown): string {
  if (typeof message !== "object" || message === null) return "";
  const fields = ["id", "name", "to"].map((key): unknown => Reflect.get(message, key));
  return fields.find((value): value is string => typeof value === "string" && value !== "") ?? "";
}
