// A store with one file for each key. It has no locks, and the last write wins.
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export function openFolder(folder, extension) {
  mkdirSync(folder, { recursive: true });
  const path = (key) => join(folder, `${encodeURIComponent(key)}.${extension}`);
  return {
    load: (key) => (existsSync(path(key)) ? readFileSync(path(key)) : null),
    save(key, bytes) {
      const temporary = `${path(key)}.${process.pid}`;
      writeFileSync(temporary, bytes);
      renameSync(temporary, path(key));
    },
  };
}
