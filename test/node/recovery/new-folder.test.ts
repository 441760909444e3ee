// A data folder that a recovery makes is there whole or not at all, whenever the recovery is killed.
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { disksIn, NewFolder } from "../../../src/node/recovery/disks.js";

let nodes: string;
let folder: string;
beforeEach(() => {
  nodes = mkdtempSync(path.join(tmpdir(), "taskmesh-new-"));
  folder = path.join(nodes, "n1");
});
afterEach(() => rmSync(nodes, { recursive: true }));

test("until it is whole no node finds it, and what a killed recovery left is no hindrance", async () => {
  const killed = await NewFolder.begin(folder);
  writeFileSync(path.join(killed.aside, "identity"), "half");
  expect(existsSync(folder)).toBe(false);
  expect(await disksIn(nodes)).toEqual([]);

  const made = await NewFolder.begin(folder);
  expect(readdirSync(made.aside)).toEqual([]);
  writeFileSync(path.join(made.aside, "identity"), "whole");
  await made.place();
  await made.discard();

  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("whole");
  expect(readdirSync(nodes)).toEqual(["n1"]);
});

test("of two that are made at once one comes to its place, and it is whole", async () => {
  const [first, second] = [await NewFolder.begin(folder), await NewFolder.begin(folder)];
  writeFileSync(path.join(first.aside, "identity"), "first");
  writeFileSync(path.join(second.aside, "identity"), "second");

  await first.place();

  await expect(second.place()).rejects.toThrow();
  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("first");
});

test("it takes the place of nothing that is there", async () => {
  const made = await NewFolder.begin(folder);
  mkdirSync(folder);
  writeFileSync(path.join(folder, "identity"), "came meanwhile");

  await expect(made.place()).rejects.toThrow("is not empty");
  await expect(NewFolder.begin(folder)).rejects.toThrow("is not empty");
  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("came meanwhile");
});
