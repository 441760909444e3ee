// Value types shared by several configuration sections.
import { z } from "zod";
import { isHost } from "../../contract/input/host-port.js";

export const integer = (min: number, max: number) => z.int().min(min).max(max);
export const milliseconds = integer;
export const nonEmpty = z.string().min(1);
export const port = integer(1, 65_535);
/** A name or an IP address; an IPv6 address without brackets. */
export const host = nonEmpty.refine(
  isHost,
  "must be a name or an IP address, without a port and without brackets",
);
/** Heap limit in MB of a process started by `taskmesh up`. */
export const heapMb = integer(128, 65_536).default(512);
export const name = z
  .string()
  .regex(
    /^[a-z0-9][a-z0-9-]{0,62}$/,
    "must be 1 to 63 characters from a-z, 0-9 and -, not starting with -",
  );
