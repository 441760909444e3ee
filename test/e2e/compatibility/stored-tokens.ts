// Access tokens and the dashboard's sessions, some valid and some ended.
import { readFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import type { MixedMesh } from "./mixed-mesh.js";

export const TOKEN_FILES = { tokensFile: "tokens.json", meshTokenFile: "mesh.token" };

export interface StoredTokens {
  readonly scoped: string;
  readonly revoked: string;
}

export interface StoredSessions {
  /** A token with the role "monitor". */
  readonly monitor: string;
  /** The cookies of a session that is open, and of one that has logged out. */
  readonly open: string;
  readonly ended: string;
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

export async function writeSessions(
  mesh: MixedMesh,
  build: string,
  name: string,
): Promise<StoredSessions> {
  const monitor = await addToken(mesh, build, `${name}-monitor`, "--role", "monitor");
  const logIn = async (): Promise<string> => {
    const { headers } = await callSession(mesh, "POST", "", { token: mesh.env["TASKMESH_TOKEN"] });
    return headers.get("set-cookie")?.split(";")[0] ?? "";
  };
  const [open, ended] = [await logIn(), await logIn()];
  expect((await callSession(mesh, "DELETE", ended)).status).toBe(200);
  return { monitor, open, ended };
}

export async function expectSessionsToApply(
  mesh: MixedMesh,
  { monitor, open, ended }: StoredSessions,
): Promise<void> {
  const statusOf = async (route: string): Promise<number> => {
    const headers = { authorization: `Bearer ${monitor}` };
    return (await fetch(mesh.http.url + route, { headers })).status;
  };
  expect([await statusOf("/metrics"), await statusOf("/tasks")]).toEqual([200, 403]);
  expect(await (await callSession(mesh, "GET", open)).json()).toMatchObject({ name: "admin" });
  expect(await (await callSession(mesh, "GET", ended)).json()).toMatchObject({ name: null });
}

/** Calls as a browser does, without the admin token that `http` adds. */
function callSession({ http }: MixedMesh, method: string, cookie: string, body?: object) {
  const headers = { cookie, origin: http.url, "content-type": "application/json" };
  return fetch(`${http.url}/session`, { method, headers, body: JSON.stringify(body) });
}
