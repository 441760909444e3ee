// Node.js has this function since 26.14, but @types/node does not declare it yet.
declare module "node:zlib" {
  /** @param value the checksum of the preceding data */
  function crc32c(data: Uint8Array, value?: number): number;
}
