// Access tokens: a scoped one that expires, and a revoked one.
import { readFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import type { MixedMesh } from "./mixed-mesh.js";

export const TOKEN_FILES = { tokensFile: "tokens.json", meshTokenFile: "mesh.token" };

export interface StoredTokens {
  readonly scoped: string;
  readonly revoked: string;
}

async function addToken(
  mesh: MixedMesh,
  build: string,
  name: string,
  ...flags: string[]
): Promise<string> {
  await mesh.cli(build, "tokens", "add", name, "--to", `${name}.token`, ...flags);
  return readFileSync(path.join(mesh.folder, `${name}.token`), "utf8").trim();
}

/** Call before the mesh starts. Returns its `access` settings. */
export async function enableTokens(mesh: MixedMesh, build: string): Promise<object> {
  await addToken(mesh, build, "mesh", "--role", "mesh");
  mesh.env["TASKMESH_TOKEN"] = await addToken(mesh, build, "admin", "--role", "admin");
  return TOKEN_FILES;
}

export async function writeTokens(
  mesh: MixedMesh,
  build: string,
  name: string,
): Promise<StoredTokens> {
  const scoped = await addToken(mesh, build, name, "--role", "submit:mail", "--days", "30");
  const revoked = await addToken(mesh, build, `${name}-revoked`, "--role", "admin");
  await mesh.cli(build, "tokens", "remove", `${name}-revoked`);
  return { scoped, revoked };
}

export async function expectTokensToApply(
  { http }: MixedMesh,
  { scoped, revoked }: StoredTokens,
): Promise<void> {
  const statusOf = async (token: string, queue: string): Promise<number> => {
    const task = { type: "process", data: 1, queue };
    return (await http.call("POST", "/tasks", task, { authorization: `Bearer ${token}` })).status;
  };
  expect([
    await statusOf(scoped, "mail"),
    await statusOf(scoped, "other"),
    await statusOf(revoked, "mail"),
  ]).toEqual([201, 403, 401]);
}
