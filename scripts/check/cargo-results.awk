# Reads the output of `cargo test`. Prints "PASSED FAILED", and then "NAME<tab>TARGET<tab>CAUSE" for each failed test.
#
# A test that runs itself again in a namespace quotes the inner run. So only the last result of each program counts.

function end_program(    i) {
    passed += last_passed
    failed += last_failed > count ? last_failed : count
    for (i = 1; i <= count; i++) rows = rows names[i] "\t" target "\t" causes[names[i]] "\n"
    last_passed = last_failed = count = 0
    split("", causes)
    current = ""
}

function note(name) {
    if (name in causes) return
    names[++count] = name
    causes[name] = ""
}

/^ +Doc-tests / { end_program(); target = "--doc" }
/^ +Running .* \(.*\)$/ {
    end_program()
    target = $NF
    gsub(/.*\/|-[0-9a-f]+\)$/, "", target)
    target = $2 == "unittests" ? "--lib --bins" : "--test " target
}
/^test .* \.\.\. FAILED$/ { gsub(/^test |( - (should panic|compile( fail)?))? \.\.\. FAILED$/, ""); note($0) }
/^---- .* stdout ----$/ { gsub(/^---- | stdout ----$/, ""); note(current = $0) }
follows_panic && current != "" && causes[current] == "" { causes[current] = $0 }
{ follows_panic = /^thread .* panicked at / }
/^test result: / {
    last_passed = $4
    last_failed = $6
    # One crate's doctests may have several results.
    if (target == "--doc") end_program()
}
END { end_program(); printf "%d %d\n%s", passed, failed, rows }
