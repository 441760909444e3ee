// Checks that this machine's gateway responds.
import type { Agent } from "node:http";
import https from "node:https";
import type { SupervisorProblem } from "../../contract/fitness.js";
import { http } from "../../platform/network/http.js";
import { Probe } from "../children/probe.js";
import { processProblem } from "../children/process-problem.js";
import type { SupervisedChild } from "../children/supervised-child.js";

/** The probe reports a slow gateway much earlier. Giving up then would only add a TLS handshake to its load. */
const ABANDON_AFTER_MS = 30_000;

export class GatewayMonitor {
  readonly #gateway: SupervisedChild;
  readonly #agent: Agent;
  readonly #probe: Probe<void>;

  constructor(gateway: SupervisedChild, url: string) {
    const client = url.startsWith("https:") ? https : http;
    this.#gateway = gateway;
    // The request has no credentials, and the certificate need not name the address that the gateway listens on.
    this.#agent = new client.Agent({ keepAlive: true, rejectUnauthorized: false });
    const options = { agent: this.#agent, timeout: ABANDON_AFTER_MS };
    // Any status will do: a gateway that requires client certificates rejects this request.
    const check = (): Promise<void> =>
      new Promise((resolve, reject) => {
        const request = client.get(`${url}/health/live`, options, (response) => {
          response.on("error", reject).on("end", resolve).resume();
        });
        request.on("error", reject).on("timeout", () => request.destroy(new Error("timed out")));
      });
    this.#probe = new Probe({ check, subject: () => gateway.hasStarted && gateway.pid });
  }

  async run(signal: AbortSignal): Promise<void> {
    signal.addEventListener("abort", () => this.#agent.destroy());
    await this.#probe.run(signal);
  }

  problems(): SupervisorProblem[] {
    const { pid, hasStarted, exitCause } = this.#gateway;
    const message = processProblem("its gateway", {
      ...{ isRunning: pid !== undefined, exitCause },
      checked: hasStarted ? this.#probe.latest : { kind: "unchecked" },
    });
    return message === undefined ? [] : [{ part: "gateway", message }];
  }
}
