// The actions that the console offers for each record. The server alone decides if one is allowed.

import type { Approval, Operation, Peer, Plan, Schema, Shard } from "../api/types";
import { sentence } from "../ui/format";
import { type Action, flag } from "./action";

export function peerActions({ id, etag, status }: Peer): Action[] {
  const action = (verb: "cordon" | "uncordon" | "drain" | "undrain", explanation: string): Action => ({
    name: `peers.${verb}`,
    label: sentence(verb),
    subject: id,
    explanation,
    path: `/meshkit/peers/{id}:${verb}`,
    params: { id },
    etag,
    build: () => ({ args: ["peers", verb, id] }),
  });
  const drain: Action = {
    ...action("drain", "Everything that the peer holds is moved to other peers."),
    isDangerous: true,
    fields: [
      { name: "deadline", label: "Deadline (optional)", placeholder: "such as 20m" },
      { name: "force", label: "Force: do not wait for shards that cannot move", isFlag: true },
    ],
    build: ({ deadline, force }) => ({
      body: { deadline: deadline || undefined, force: Boolean(force) },
      args: ["peers", "drain", id, ...flag("deadline", deadline), ...(force ? ["--force"] : [])],
    }),
  };
  const undrain = action("undrain", "The peer returns to the status that it had. Shards that have moved stay there.");
  return {
    ACTIVE: [action("cordon", "The peer keeps its shards, and gets no new ones."), drain],
    CORDONED: [action("uncordon", "The peer can get new shards again."), drain],
    DRAINING: [undrain, drain],
    DRAINED: [undrain],
  }[status];
}

/** `neighbours` are the shards that this one can be merged with. */
export function shardActions({ namespace, shard, etag, status, range }: Shard, neighbours: Shard[] = []): Action[] {
  const id = `${namespace}/${shard}`;
  type Verb = "move" | "cancel-move" | "pause" | "resume" | "disable" | "enable" | "split" | "merge";
  const action = (verb: Verb, explanation: string): Action => ({
    name: `shards.${verb.replace("-", "_")}`,
    label: sentence(verb.replace("-", " ")),
    subject: id,
    explanation,
    path: `/meshkit/shards/{namespace}/{shard}:${verb}`,
    params: { namespace, shard },
    etag: status === "MOVING" ? undefined : etag,
    build: () => ({ args: ["shards", verb, id] }),
  });
  const move: Action = {
    ...action("move", "The shard gets another owner, under a new fencing token."),
    fields: [{ name: "to", label: "New owner", placeholder: "peer id", isRequired: true }],
    build: ({ to }) => ({ body: { to }, args: ["shards", "move", id, ...flag("to", to)] }),
  };
  const split: Action = {
    ...action("split", "New shards replace this one on its owner. Without a key or cuts, it is cut in the middle."),
    fields: [
      { name: "key", label: "Key that gets its own shard (optional)", placeholder: "such as customer-17" },
      { name: "cuts", label: "Cuts (optional)", placeholder: "up to 7 hashes of 16 hex digits" },
    ],
    build: ({ key, cuts = "" }) => {
      const hashes = cuts.split(/[\s,]+/).filter(Boolean);
      return {
        body: { key, cuts: hashes },
        args: ["shards", "split", id, ...flag("key", key), ...hashes.flatMap((hash) => flag("at", hash))],
      };
    },
    nextPage: ["namespaces", namespace],
  };
  const others = neighbours.map((other) => `${namespace}/${other.shard}`);
  const merge: Action = {
    ...action("merge", "One new shard replaces this one and its neighbour on their owner."),
    fields: [{ name: "other", label: "Neighbour", options: others, initial: others[0] }],
    build: ({ other = "" }) => ({ body: { other: Number(other.split("/")[1]) }, args: ["shards", "merge", id, other] }),
    nextPage: ["namespaces", namespace],
  };
  const resize = [...(range && range.first !== range.last ? [split] : []), ...(others.length ? [merge] : [])];
  const disable = { ...action("disable", "No peer serves the shard until it is enabled."), isDangerous: true };
  return {
    ACTIVE: [move, ...resize, action("pause", "The shard stays with its owner, which keeps serving it."), disable],
    MOVING: [action("cancel-move", "The shard stays with its owner, unless it has already switched.")],
    PAUSED: [action("resume", "The shard may be moved again."), disable],
    DISABLED: [action("enable", "The owner serves the shard again, under a new fencing token.")],
  }[status];
}

export function approvalActions({ id, etag, status, action: asked, target, requester }: Approval): Action[] {
  const action = (verb: "approve" | "reject", explanation: string): Action => ({
    name: `approvals.${verb}`,
    label: sentence(verb),
    subject: `${asked} ${target}`,
    explanation: `Requested by ${requester}. ${explanation}`,
    isDangerous: verb === "reject",
    path: `/meshkit/approvals/{id}:${verb}`,
    params: { id },
    etag,
    build: () => ({ args: ["approvals", verb, id] }),
  });
  if (status !== "PENDING_APPROVAL") return [];
  return [
    action("approve", "The last approval that it needs carries it out."),
    action("reject", "The request ends without any effect."),
  ];
}

export function operationActions({ id, state, target }: Operation): Action[] {
  const cancel: Action = {
    name: "operations.cancel",
    label: "Cancel operation",
    subject: `on ${target}`,
    explanation: "The operation stops, and its changes are unwound.",
    isDangerous: true,
    path: "/meshkit/operations/{id}:cancel",
    params: { id },
    build: () => ({ args: ["operations", "cancel", id] }),
  };
  return state === "RUNNING" ? [cancel] : [];
}

export function planActions({ id, state, paused, progress }: Plan): Action[] {
  type Verb = "approve" | "reject" | "pause" | "resume" | "cancel" | "rollback";
  const action = (verb: Verb, label: string, explanation: string): Action => ({
    name: `rebalance.${verb}`,
    label,
    subject: id,
    explanation,
    isDangerous: verb === "reject" || verb === "cancel",
    path: `/meshkit/rebalance-plans/{id}:${verb}`,
    params: { id },
    build: () => ({ args: ["shards", "rebalance", verb, id] }),
    makesPlan: verb === "rollback",
  });
  if (state === "PENDING") {
    return [
      action("approve", "Approve", "The last approval that the plan needs starts it. Only its listed moves run."),
      action("reject", "Reject", "The plan ends, and no shard moves."),
    ];
  }
  if (state === "EXECUTING") {
    return [
      paused
        ? action("resume", "Resume", "The plan begins further moves.")
        : action("pause", "Pause", "The plan begins no further moves. Moves in flight finish."),
      action("cancel", "Cancel plan", "The plan ends. Moves in flight finish."),
    ];
  }
  const rollback = action("rollback", "Roll back", "This makes a new plan, which waits for approval.");
  return progress?.done ? [rollback] : [];
}

/** Plans for the whole mesh if `namespace` is empty. */
export function createPlan(namespace = ""): Action {
  return {
    name: "rebalance.plan",
    label: "Plan rebalance",
    subject: `of ${namespace || "the mesh"}`,
    explanation: "The plan uses the latest load reports. Nothing moves until it is approved.",
    path: "/meshkit/rebalance-plans",
    build: () => ({ body: { namespace }, args: ["shards", "rebalance", "plan", ...flag("namespace", namespace)] }),
    makesPlan: true,
  };
}

/** Asks for the namespace, for a user whose rights do not cover the whole mesh. */
export function createNamespacePlan(): Action {
  return {
    ...createPlan(),
    subject: "of a namespace",
    fields: [{ name: "namespace", label: "Namespace", isRequired: true }],
    build: (values) => createPlan(values.namespace).build(values),
  };
}

export function changeSetting({ name, doc, choice, choices, text }: Schema<"Setting">, etag: string): Action {
  const value = choices.length ? { options: choices, initial: choice } : { placeholder: `now ${text}` };
  return {
    name: "config.set",
    label: "Change",
    subject: name,
    explanation: sentence(doc),
    verb: "PATCH",
    path: "/meshkit/config",
    etag,
    fields: [{ name: "value", label: "New value", isRequired: true, ...value }],
    build: ({ value = "" }) => ({ body: { settings: { [name]: value } }, args: ["config", "set", `${name}=${value}`] }),
  };
}

export function resetSetting({ name }: Schema<"Setting">, etag: string): Action {
  return {
    name: "config.set",
    label: "Reset",
    subject: name,
    explanation: "The setting returns to its default.",
    verb: "PATCH",
    path: "/meshkit/config",
    etag,
    build: () => ({ body: { settings: { [name]: null } }, args: ["config", "set", "--reset", name] }),
  };
}

export function rollBackSettings({ revision, version }: Schema<"ConfigVersion">, etag: string): Action {
  return {
    name: "config.rollback",
    label: "Roll back",
    subject: `to version ${version}`,
    explanation: "All settings return to the values of that version.",
    path: "/meshkit/config:rollback",
    etag,
    build: () => ({ body: { toRevision: revision }, args: ["config", "rollback", String(revision)] }),
  };
}

export function plannedFailover(id: string): Action {
  return {
    name: "clusters.promote",
    label: "Fail over",
    subject: `to ${id}`,
    explanation: "A planned failover loses no write. Writes pause while the active cluster hands over.",
    isDangerous: true,
    path: "/meshkit/clusters/{id}:promote",
    params: { id },
    build: () => ({ args: ["clusters", "promote", id, "--wait"] }),
  };
}
