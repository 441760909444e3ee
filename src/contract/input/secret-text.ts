// Keeps secrets out of messages that quote their input. A secret in the wrong option is recognized by its form.

/** Those that are not set are ignored. */
export type Secrets = readonly (string | undefined)[];

const HIDDEN = "[hidden]";

/** Each pattern matches only the secret, so the rest of a message stays readable. */
const SECRETS: readonly RegExp[] = [
  // A PEM private key, even if it is cut off or a path has swallowed its line breaks.
  /-----BEGIN [A-Z ]*PRIVATE KEY-----(?:.*?-----END [A-Z ]*PRIVATE KEY-----|[\w+/=\\\s]*)/gs,
  // A key without its PEM header, or PEM that is encoded again.
  /\b(?:MI[\w+/=]{100}|(?:MHcCAQ|MC4CAQ|LS0tLS1CRUdJTi)[\w+/=]{40})[\w+/=]*/g,
  // The credentials of a URL, unless its password is already masked. Resolving it as a path removes one of the slashes.
  /(?<=\b(?:taskmesh|rediss?|valkeys?|postgres(?:ql)?):\/\/?)(?![^\s:@]*:\*\*\*@[^\s@]*(?:\s|$))[^\s/]\S*(?=@)/gi,
  /(?<=\bhttps?:\/\/)[^\s/]+(?=@)/gi,
  /(?<=[?&](?:token|password)=)[^\s&"']+/gi,
  /taskmesh_[0-9a-f]{12}_[\w-]+/g,
  // A JSON Web Token.
  /\beyJ[\w-]+\.[\w-]+\.[\w-]*/g,
];

/** A long run without punctuation is encoded data, such as a key without its PEM header. */
const ENCODED_DATA = /[A-Za-z0-9+]{32}|^[\w-]{43}$/;

/**
 * Replaces the tokens, private keys and URL passwords in a message.
 * @param known other secrets, such as passwords, which have no form to recognize
 */
export function hideSecrets(text: string, known: Secrets = []): string {
  const secrets = [...known.flatMap((secret) => secret || []), ...SECRETS];
  return secrets.reduce<string>((result, secret) => result.replaceAll(secret, HIDDEN), text);
}

/** Whether the text has a token, a private key or a URL password. */
export function containsSecret(text: string): boolean {
  return hideSecrets(text) !== text;
}

/** Whether a value that should be a path, an address or a name may contain a secret instead. */
export function mayBeSecret(value: string): boolean {
  return containsSecret(value) || ENCODED_DATA.test(value) || /:\S*@/.test(value);
}

/** The value, if it is safe to quote in a message. */
export function shownValue(value: string): string {
  return mayBeSecret(value) ? HIDDEN : value;
}
