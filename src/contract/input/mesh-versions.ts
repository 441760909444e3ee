/**
 * The mesh version of the previous release. A leader raises an older mesh to it before it serves, and clients call no
 * older one. Nodes ignore unknown fields, so a caller must not send a later version's before the mesh has reached it.
 */
export const MINIMUM_VERSION = 9;
