# Matches paths with the lists of inputs.txt, whose head describes their format.
#
#   awk -f inputs.awk inputs.txt PATHS
#
# Each line of PATHS ends with a path, after a tab if it has other text. Prints "STEP<tab>LINE" for each step that the
# path can affect. With `-v names_unlisted=yes`, it also tells the user of each path that is on no list.

# Returns the regular expression for a pattern, in which * matches any text.
function expression(pattern) {
    gsub(/[.+]/, "[&]", pattern)
    gsub(/\*/, ".*", pattern)
    return "^" pattern "$"
}

function matches(entry, path,    crate) {
    if (entry ~ /^code:/) {
        crate = substr(entry, length("code:") + 1) "/"
        return index(path, crate) == 1 && substr(path, length(crate) + 1) ~ /^(Cargo\.toml$|build\.rs$|src\/)/ &&
            substr(path, length(crate)) !~ /\/tests(\.rs$|\/)/
    }
    if (entry ~ /\/$/) return index(path, entry) == 1 && path !~ /\/README\.md$/
    return path ~ expressions[entry]
}

# Adds an entry to the list that is being read, or the entries of a group or of another step.
function add(entry,    inherited, count, i) {
    if (entry !~ /^@/) {
        lists[name] = lists[name] " " entry
        expressions[entry] = expression(entry)
        if (name !~ /^@/) steps_of[entry] = steps_of[entry] " " name
        return
    }
    sub(/^@step:/, "", entry)
    if (!(entry in lists)) {
        print "check: cannot read " FILENAME ": line " FNR " uses " entry " before its list" >"/dev/stderr"
        exit 2
    }
    count = split(lists[entry], inherited)
    for (i = 1; i <= count; i++) if (!index(lists[name] " ", " " inherited[i] " ")) add(inherited[i])
}

NR == FNR {
    if (/^#/) next
    for (field = 1; field <= NF; field++) {
        if ($field !~ /:$/) {
            add($field)
            continue
        }
        name = substr($field, 1, length($field) - 1)
        if (name !~ /^@/) steps[++step_count] = name
    }
    next
}

{
    path = $0
    sub(/^[^\t]*\t/, "", path)

    is_listed = 0
    affected = ""
    for (entry in steps_of) {
        if (!matches(entry, path)) continue
        affected = affected steps_of[entry]
        if (entry !~ /^\*/) is_listed = 1
    }

    if (!is_listed && names_unlisted) print "check: " path " is on no list of inputs, so it can affect all steps" >"/dev/stderr"

    for (step = 1; step <= step_count; step++) {
        if (!is_listed || index(affected " ", " " steps[step] " ")) print steps[step] "\t" $0
    }
}
