// Reports the result of an action, also to screen readers.

import { useEffect } from "preact/hooks";
import { Store, useStore } from "../state/store";

const VISIBLE_MS = 6000;

const current = new Store<{ text: string } | undefined>(undefined);

export function announce(text: string): void {
  current.set({ text });
}

export function Toast() {
  const toast = useStore(current);
  useEffect(() => {
    const timer = toast && setTimeout(() => current.set(undefined), VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [toast]);
  return (
    <div class="toast" role="status">
      {toast && <p>{toast.text}</p>}
    </div>
  );
}
