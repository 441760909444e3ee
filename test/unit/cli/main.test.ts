// Tests the help text of every command.
import { expect, test } from "vitest";
import { program } from "../../../src/cli/main.js";

test.each(program().commands.map((command) => [command.name(), command] as const))(
  "%s has help text and appears in the command list",
  (name, command) => {
    expect(program().helpInformation()).toContain(`  ${name} `);
    expect(command.helpInformation()).toMatch(/^Usage: [^]*\n\n\w[^]*Options:/);
  },
);
