// Reads PEM that is given as a value instead of a file.

/** A path, or PEM text as a string or Buffer. */
export type PemSource = string | Uint8Array;

const PEM_BLOCK = /-----BEGIN ([A-Z0-9 ]+)-----([^-]*)-----END \1-----/g;

export function isPath(source: PemSource): source is string {
  return typeof source === "string" && !/-----(BEGIN|END) /.test(source);
}

/** Restores the line breaks, which hosting platforms store as a literal `\n` or replace with spaces. */
export function normalizePem(source: PemSource): Buffer {
  const blocks = Array.from(
    Buffer.from(source).toString().matchAll(PEM_BLOCK),
    ([, label, body = ""]) => {
      const lines = body.replaceAll(/\\+[rn]|\s/g, "").match(/.{1,64}/g) ?? [];
      return [`-----BEGIN ${label}-----`, ...lines, `-----END ${label}-----`, ""].join("\n");
    },
  );
  return Buffer.from(blocks.join(""));
}
