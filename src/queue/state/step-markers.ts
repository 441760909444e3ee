// What `why` reads until it uses the journal itself.
export { MARKER } from "../old-formats/worker-names.js";

export type FinalError = Readonly<Record<"isFatal" | "isHandled" | "isReplaced", boolean>>;
