// Keeps secrets out of messages that quote their input. A secret in the wrong option is recognized by its form.

const HIDDEN = "[hidden]";

/** Each pattern matches only the secret, so the rest of a message stays readable. */
const SECRETS: readonly RegExp[] = [
  // A PEM private key, even if it is cut off or a path has swallowed its line breaks.
  /-----BEGIN [A-Z ]*PRIVATE KEY-----(?:.*?-----END [A-Z ]*PRIVATE KEY-----|[\w+/=\\\s]*)/gs,
  // The credentials of a URL. Resolving it as a path removes one of the slashes.
  /(?<=\b(?:taskmesh|rediss?|valkeys?|postgres(?:ql)?|https?):\/\/?)[^\s/]\S*(?=@)/gi,
  /(?<=[?&](?:token|password)=)[^\s&"']+/gi,
  /taskmesh_[0-9a-f]{12}_[\w-]+/g,
  // A JSON Web Token.
  /\beyJ[\w-]+\.[\w-]+\.[\w-]*/g,
];

/** A long run without punctuation is encoded data, such as a key without its PEM header. */
const ENCODED_DATA = /[A-Za-z0-9+]{32}|^[\w-]{43}$/;

/** Replaces the tokens, private keys and URL passwords in a message. */
export function hideSecrets(text: string): string {
  return SECRETS.reduce((result, secret) => result.replaceAll(secret, HIDDEN), text);
}

/** Whether a value that should be a path, an address or a name may contain a secret instead. */
export function mayBeSecret(value: string): boolean {
  return hideSecrets(value) !== value || ENCODED_DATA.test(value) || /:\S*@/.test(value);
}

/** The value, if it is safe to quote in a message. */
export function shownValue(value: string): string {
  return mayBeSecret(value) ? HIDDEN : value;
}
