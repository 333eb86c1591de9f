// Two members of a room. A write succeeds once the other member has it.
import { EventEmitter, once } from "node:events";

export const PAUSE_MS = 4000;
const WRITES_PER_VISIT = 16;

// `join(onValue)` connects both members, and returns `send` and `leave`.
export function pairWriter(join, index) {
  const events = new EventEmitter();
  let pair = null;
  let writes = index;
  return async (value) => {
    pair ??= join((arrived) => events.emit(arrived));
    let deadline;
    try {
      await new Promise((resolve, reject) => {
        deadline = setTimeout(() => reject(new Error("not delivered within 30 s")), 30_000);
        Promise.all([once(events, value), pair.send(value)]).then(resolve, reject);
      });
    } finally {
      clearTimeout(deadline);
      // New members keep handshakes running during each move, and cannot restore edits that a server has lost.
      if (++writes % WRITES_PER_VISIT === 0) {
        pair.leave();
        pair = null;
      }
    }
  };
}
