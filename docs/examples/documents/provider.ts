// A mock model provider. A word is a token, and a summary is the first five words in upper case.
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const TOKENS_PER_SECOND = 2_000;
const MAX_TOKENS = 4_000;
const WORD_MS = 100;

let tokens = MAX_TOKENS;
let refilledAtMs = performance.now();

/** A token bucket, as at most providers. */
function takeTokens(count: number): boolean {
  const nowMs = performance.now();
  const refill = ((nowMs - refilledAtMs) * TOKENS_PER_SECOND) / 1_000;
  tokens = Math.min(MAX_TOKENS, tokens + refill);
  refilledAtMs = nowMs;
  if (count > tokens) return false;
  tokens -= count;
  return true;
}

async function summarize(text: string, response: ServerResponse): Promise<unknown> {
  const words = text.split(" ");
  if (words.includes("FORBIDDEN")) return response.writeHead(422).end();
  if (!takeTokens(words.length)) {
    console.log("429");
    return response.writeHead(429, { "retry-after": "1" }).end();
  }
  for (const word of words.slice(0, 5)) {
    response.write(`${word.toUpperCase()}\n`);
    await sleep(WORD_MS);
  }
  return response.end();
}

async function serve(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
  const body = await json(request);
  if (request.url === "/summarize") return summarize(body as string, response);
  if (request.url === "/embed") {
    const texts = body as string[];
    console.log(`embedded ${texts.length}`);
    return response.end(JSON.stringify(texts.map((text) => [text.length, text.charCodeAt(0)])));
  }
  // Any other call stands for another application that has used this many tokens of the account.
  takeTokens(0);
  tokens -= body as number;
  return response.end();
}

createServer((request, response) => {
  serve(request, response).catch(() => response.writeHead(400).end());
}).listen(Number(process.env["PROVIDER_PORT"] ?? 3001), "127.0.0.1", () =>
  console.log("listening"),
);
