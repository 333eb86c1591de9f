// The result of a dry run.

import type { Plan, Preview, Schema } from "../api/types";
import { Changes, HistoryLoss } from "../ui/changes";
import { count, sentence, words } from "../ui/format";
import { Notice } from "../ui/layout";
import { Steps } from "../ui/steps";
import { Badge, Message } from "../ui/text";

const MOVES_SHOWN = 5;

/** The members of a dry run's response that the dialog shows, whichever record it is. */
export interface DryRunResponse {
  preview: Preview;
  historyLoss?: Schema<"HistoryLoss">;
  moves?: Plan["moves"];
}

export function Outcome({ response, makesPlan }: { response: DryRunResponse; makesPlan?: boolean }) {
  const { preview, historyLoss, moves = [] } = response;
  return (
    <>
      {preview.needsApproval ? (
        <Notice tone="warn">
          <strong>The dry run passed. This needs further approval: {words(preview.needsApproval)}.</strong>
        </Notice>
      ) : (
        <Notice tone="good">
          <strong>The dry run passed.{preview.changes.length === 0 && " Nothing would change."}</strong>
        </Notice>
      )}
      <HistoryLoss loss={historyLoss} />
      {preview.notes.map((note) => (
        <Notice key={note} tone="warn">
          <Message text={sentence(note)} />
        </Notice>
      ))}
      {makesPlan ? <Moves moves={moves} /> : <Changes changes={preview.changes} />}
      {preview.steps.length > 0 && <Steps steps={preview.steps} isPreview />}
    </>
  );
}

function Moves({ moves }: { moves: Plan["moves"] }) {
  return (
    <ul class="effects">
      <li>The plan would have {count(moves.length, "move")}.</li>
      {moves.slice(0, MOVES_SHOWN).map(({ namespace, shard, from, to }) => (
        <li key={`${namespace}/${shard}`} class="difference">
          {namespace}/{shard}: {from} → {to}
        </li>
      ))}
      {moves.length > MOVES_SHOWN && <li>and {moves.length - MOVES_SHOWN} more</li>}
    </ul>
  );
}

export function Checks({ checks }: { checks: Preview["checks"] }) {
  const passed = checks.filter(({ verdict }) => verdict === "PASSED").length;
  const failed = checks.filter(({ verdict }) => verdict === "FAILED").length;
  return (
    <details>
      <summary>
        {count(passed, "check")} passed{failed > 0 && `, ${failed} failed`}
      </summary>
      <ul class="checks">
        {checks.map(({ rule, verdict, measured, limit, detail }) => (
          <li key={rule}>
            <Badge value={verdict} />
            <span>
              <Message text={sentence(rule)} />
              <small>
                {detail ||
                  [measured && `found: ${measured}`, limit && `threshold: ${limit}`].filter(Boolean).join(" · ")}
              </small>
            </span>
          </li>
        ))}
      </ul>
    </details>
  );
}
