// Defines the IPC messages between the benchmark and its child processes.
import type { Load, Measurement } from "./measure.js";

/** A message to a child process. */
export type ChildCommand =
  | { readonly kind: "peers"; readonly addresses: Readonly<Record<string, string>> }
  /** The address to which the client sends proposals. */
  | { readonly kind: "connect"; readonly address: string }
  | { readonly kind: "load"; readonly load: Load };

/** A message from a child process. */
export type ChildMessage =
  | { readonly kind: "listening"; readonly address: string }
  /** `leads` is whether the connected member is the leader. */
  | { readonly kind: "connected"; readonly leads: boolean }
  | { readonly kind: "leads" }
  | { readonly kind: "measured"; readonly measured: Measurement };

export function sendToParent(message: ChildMessage): void {
  process.send?.(message);
}

/** Handles messages from the parent, and exits when the parent disconnects. */
export function handleCommands(handler: (command: ChildCommand) => Promise<void> | void): void {
  process.on("message", (command: ChildCommand) => {
    Promise.resolve(handler(command)).catch((error: unknown) => {
      process.stderr.write(`${String(error)}\n`);
      process.exit(1);
    });
  });
  process.on("disconnect", () => process.exit(0));
}
