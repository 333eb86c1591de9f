# shellcheck shell=bash
# Finds the steps that a change can affect, and the checksum of a step's inputs. inputs.txt lists those inputs.

# with_working_files GIT_ARGUMENT...: runs git on a private index that has the working files, new ones included.
with_working_files() {
    local index=$log/index
    if [[ ! -f $index ]]; then
        cp -p "$(git rev-parse --git-path index)" "$index"
        GIT_INDEX_FILE=$index git add --all
    fi
    GIT_INDEX_FILE=$index git -c core.quotePath=false "$@"
}

# Reads lines that end with a path. Prints "STEP<tab>LINE" for each step that the path can affect.
with_steps() { awk -f scripts/check/inputs.awk scripts/check/inputs.txt -; }

# base_of [COMMIT]: prints the commit at which the work began: where HEAD left that commit, or its upstream branch.
base_of() {
    local since=${1:-@\{upstream\}}
    if [[ -z ${1:-} ]] && ! git rev-parse --verify --quiet "$since" &>/dev/null; then
        echo "check: this branch has no upstream, so only uncommitted changes count; to include commits, run ./check changed COMMIT" >&2
        since=HEAD
    fi
    git merge-base --end-of-options "$since" HEAD 2>/dev/null && return
    echo "check: cannot find the work since '$since': name a commit or a branch that shares history with HEAD" >&2
    return 2
}

# affected_since BASE: prints the steps that the commits and the uncommitted changes since BASE can affect.
affected_since() {
    with_working_files diff-index --cached --no-renames --name-only "$1" -- | with_steps | cut -f 1 | sort -u
}

# Notes the content of each step's inputs, so that a later edit does not change their checksums.
note_inputs() { with_working_files ls-files --stage | with_steps >"$log/inputs"; }

# inputs_checksum STEP: prints a checksum of the names, modes and contents of the step's inputs.
inputs_checksum() { grep "^$1"$'\t' "$log/inputs" | sha256sum | cut -c 1-16; }
