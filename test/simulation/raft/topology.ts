// Defines the shapes of full and partial partitions over an ordered list of servers.

/**
 * Shapes over ordered servers:
 * - "alone": the first is isolated.
 * - "halves": the first half is cut off from the rest.
 * - "ring": each reaches its two neighbours, which is all of them if there are three.
 * - "chain": a ring without the link between the first and last (Omni-Paxos, figure 1c).
 * - "star": each reaches only the first (figures 1a and 1b).
 * - "link": only the link between the first and second is down (etcd at Cloudflare, 2020).
 */
export type Shape = "alone" | "halves" | "ring" | "chain" | "star" | "link";

export const SHAPES: readonly Shape[] = ["alone", "halves", "ring", "chain", "star", "link"];

/** Whether the link between two different positions is down. */
export const isLinkDown = (shape: Shape, left: number, right: number, size: number): boolean => {
  const near = Math.min(left, right);
  const far = Math.max(left, right);
  switch (shape) {
    case "alone":
      return near === 0;
    case "halves":
      return near < Math.ceil(size / 2) && far >= Math.ceil(size / 2);
    case "ring":
      return far - near > 1 && far - near < size - 1;
    case "chain":
      return far - near > 1;
    case "star":
      return near !== 0;
    case "link":
      return near === 0 && far === 1;
  }
};
