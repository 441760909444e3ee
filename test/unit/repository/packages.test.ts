// Tests that every dependency is intentional and used.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";

const root = fileURLToPath(new URL("../../..", import.meta.url));

/** The packages that the project is required to use. */
const REQUIRED_PACKAGES = [
  "@grpc/grpc-js",
  "@grpc/proto-loader",
  "ioredis",
  "p-retry",
  "pino",
  "ts-proto",
  "vitest",
];

interface PackageJson {
  readonly dependencies: Readonly<Record<string, string>>;
  readonly devDependencies: Readonly<Record<string, string>>;
}

const packageJson = JSON.parse(
  readFileSync(path.join(root, "package.json"), "utf8"),
) as PackageJson;

/** Permissive licences that are allowed for production dependencies. */
const LICENSES = ["0BSD", "Apache-2.0", "BlueOak-1.0.0", "BSD-3-Clause", "ISC", "MIT"];
/**
 * Packages whose install scripts only print a message or build what is already prebuilt, and so are safe to
 * skip.
 */
const SKIPPABLE_INSTALL_SCRIPTS = [
  "node_modules/@bufbuild/buf",
  "node_modules/msgpackr-extract",
  "node_modules/protobufjs",
];

interface LockedPackage {
  readonly integrity?: string;
  readonly license?: string;
  readonly dev?: boolean;
  readonly hasInstallScript?: boolean;
}

const lock = JSON.parse(readFileSync(path.join(root, "package-lock.json"), "utf8")) as {
  readonly packages: Readonly<Record<string, LockedPackage>>;
};
const locked = Object.entries(lock.packages).filter(([location]) => location !== "");

function textOf(folders: readonly string[]): string {
  return folders
    .flatMap((folder) =>
      readdirSync(path.join(root, folder), { recursive: true, withFileTypes: true }),
    )
    .filter((entry) => entry.isFile() && /\.(ts|mjs)$/.test(entry.name))
    .map((entry) => readFileSync(path.join(entry.parentPath, entry.name), "utf8"))
    .join("\n");
}

describe("packages", () => {
  test("the required ones are present", () => {
    const { dependencies, devDependencies } = packageJson;

    expect(Object.keys({ ...dependencies, ...devDependencies })).toEqual(
      expect.arrayContaining(REQUIRED_PACKAGES),
    );
  });

  test("every one is pinned to one version", () => {
    const versions = Object.entries({
      ...packageJson.dependencies,
      ...packageJson.devDependencies,
    });

    const pinned = /^(npm:[\w@/-]+@)?\d+\.\d+\.\d+$/;
    expect(versions.filter(([, version]) => !pinned.test(version))).toEqual([]);
  });

  test("every production dependency is imported", () => {
    const text = textOf(["src"]);
    const unused = Object.keys(packageJson.dependencies).filter(
      (name) => !new RegExp(`(from|import\\(|import|require\\() ?"${name}(/[^"]*)?"`).test(text),
    );

    expect(unused).toEqual([]);
  });

  test("every one has an integrity hash", () => {
    const unhashed = locked.filter(([, { integrity = "" }]) => !integrity.startsWith("sha512-"));

    expect(unhashed).toEqual([]);
  });

  test("none needs an install script", () => {
    const withScripts = locked.filter(([, { hasInstallScript }]) => hasInstallScript === true);

    expect(withScripts.map(([location]) => location)).toEqual(SKIPPABLE_INSTALL_SCRIPTS);
  });

  test("production dependencies have allowed licences", () => {
    const disallowed = locked.filter(([, { dev, license = "none" }]) => {
      const parts = license.replace(/[()]/g, "").split(/ AND | OR /);
      return dev !== true && !parts.every((part) => LICENSES.includes(part));
    });

    expect(disallowed).toEqual([]);
  });
});
