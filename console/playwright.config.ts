import { tmpdir } from "node:os";
import { join } from "node:path";
import { defineConfig } from "@playwright/test";

export default defineConfig({
  projects: [
    { name: "tests", testDir: "tests" },
    { name: "bench", testDir: "bench", timeout: 600_000 },
    { name: "picture", testMatch: "picture.spec.ts" },
  ],
  outputDir: join(tmpdir(), "meshkit-console-results"),
  reporter: "list",
  workers: 2,
  timeout: 90_000,
  expect: { timeout: 15_000 },
  forbidOnly: true,
  use: {
    actionTimeout: 15_000,
    // Each development mesh has its own certificate authority.
    ignoreHTTPSErrors: true,
    locale: "en-US",
    timezoneId: "Asia/Tokyo",
    launchOptions: { executablePath: "/usr/bin/chromium", args: ["--disable-quic", "--disable-gpu"] },
  },
});
