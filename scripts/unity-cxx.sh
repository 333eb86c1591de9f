#!/usr/bin/env bash
# A C++ compiler wrapper that gives RocksDB a unity build, and keeps its objects in $MESHKIT_CACHE. scripts/setup.sh
# selects it.
#
# librocksdb-sys compiles some 350 files one by one, and most of that time goes into the headers that they share. Here the first
# file of each group compiles the whole group and the others compile to empty objects. Any other call goes to the real compiler
# unchanged.
#
# Cargo runs that build again for each tree, and for each set of packages (`-p …`). The cache makes those runs take seconds.
set -euo pipefail

group=60
list=rocksdb_lib_sources.txt
compiler=${CXX:-c++}
source=${*: -1}
[[ -f $list && $source == rocksdb/*.cc ]] || exec "$compiler" "$@"

# librocksdb-sys brings its own build_version.cc.
mapfile -t files < <(grep '\.cc$' "$list" | grep -vx util/build_version.cc)
includes=missing
for i in "${!files[@]}"; do
    [[ rocksdb/${files[i]} == "$source" ]] || continue
    includes=''
    ((i % group)) || includes=$(printf '#include "%s"\n' "${files[@]:i:group}")
done
[[ $includes != missing ]] || exec "$compiler" "$@"

flags=()
while [[ $# -gt 1 ]]; do
    case $1 in
    -o) object=$2 && shift ;;
    # -Og compiles as fast as -O0, and gives faster code. It cannot inline what xxHash asks for.
    -O0) flags+=(-Og -DXXH_NO_INLINE_HINTS) ;;
    *) flags+=("$1") ;;
    esac
    shift
done

key=$({ "$compiler" --version && uname -m && echo "${flags[*]} $includes"; } | sha256sum)
kept=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/${PWD##*/}/${key%% *}.o
if [[ ! -f $kept ]]; then
    "$compiler" "${flags[@]}" -w -o "$object" -x c++ - <<<"$includes"
    mkdir -p "${kept%/*}"
    cp "$object" "$kept.$$"
    mv "$kept.$$" "$kept"
fi
cp "$kept" "$object"
