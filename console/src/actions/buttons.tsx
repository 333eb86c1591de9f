// Buttons that open the dialog of an action.

import { missingScope, session } from "../state/session";
import { Store, useStore } from "../state/store";
import type { Action } from "./action";

export const openAction = new Store<Action | undefined>(undefined);

/** `isInRow` is for tables, where each button has to name its record and there is no room for a note. */
export function ActionButtons({ actions, isInRow }: { actions: Action[]; isInRow?: boolean }) {
  const { identity } = useStore(session);
  const missing = actions.map(({ name }) => missingScope(identity, name));
  const scope = missing.find(Boolean);
  return (
    <div class="actions">
      {actions.map((action, index) => (
        <button
          // The position is the key, so that the focus stays when Cordon becomes Uncordon.
          key={index}
          type="button"
          class={action.isDangerous ? "danger" : undefined}
          disabled={Boolean(missing[index])}
          title={missing[index] && `Needs ${missing[index]}`}
          aria-label={isInRow ? `${action.label} ${action.subject}` : undefined}
          onClick={() => openAction.set(action)}
        >
          {action.label}
        </button>
      ))}
      {scope && !isInRow && <small>Needs {scope}</small>}
    </div>
  );
}
