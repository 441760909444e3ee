// Fuzzes the config file. Every error must be reported as a `ConfigError` with its name and location.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { ConfigError } from "../../../../src/platform/config/errors.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { corruptValue, corruptText } from "../edge-case-values.js";
import { type FuzzTarget, mayReject, type OpenTarget } from "../target.js";

const SAMPLE_FILE = fileURLToPath(new URL("../../../../cluster.config.json", import.meta.url));

export const configFiles: FuzzTarget = {
  name: "config",
  about: "cluster.config.json",
  open: (): OpenTarget<string> => {
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-fuzz-"));
    const file = path.join(folder, "cluster.config.json");
    const sampleText = readFileSync(SAMPLE_FILE, "utf8");
    const defaultConfig: unknown = JSON.parse(JSON.stringify(configSchema.parse({})));
    return {
      generate: (prng) => {
        if (prng.chance(0.2)) return corruptText(prng, sampleText);
        return JSON.stringify(
          corruptValue(prng, prng.chance(0.3) ? corruptValue(prng, defaultConfig) : defaultConfig),
        );
      },
      attempt: (text) => {
        writeFileSync(file, text);
        mayReject(() => loadConfig({ file, cwd: folder, env: {} }), ConfigError);
      },
      close: () => {
        rmSync(folder, { recursive: true, force: true });
        return Promise.resolve();
      },
    };
  },
};
