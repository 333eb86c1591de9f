# Reads cargo's JSON messages. Prints "CRATE<tab>FOLDER<tab>TARGET<tab>PROGRAM" for each test program that it has built.
# TARGET is `lib`, `bin` or the name of an integration test.

# Returns the first string after this text.
function string_after(text,    rest) {
    rest = substr($0, index($0, text) + length(text))
    return substr(rest, 1, index(rest, "\"") - 1)
}

/"profile":\{[^}]*"test":true/ && /"executable":"/ {
    crate = string_after("\"package_id\":\"")
    sub(/^.*#/, "", crate)
    sub(/@.*$/, "", crate)

    folder = string_after("\"manifest_path\":\"")
    sub(/\/Cargo\.toml$/, "", folder)

    target = string_after("\"kind\":[\"")
    if (target == "test") target = string_after("\"name\":\"")

    print crate "\t" folder "\t" target "\t" string_after("\"executable\":\"")
}
