#!/usr/bin/env bash
# A C++ compiler wrapper that gives RocksDB a unity build. scripts/setup.sh uses it for a machine's first build.
#
# librocksdb-sys compiles some 350 files one by one, and most of that time goes into the headers that they share. Here the first
# file of each group compiles the whole group and the others compile to empty objects. The flags stay those of librocksdb-sys.
# Any other call goes to the real compiler, $MESHKIT_CXX, unchanged.
set -euo pipefail

group=30
list=rocksdb_lib_sources.txt
compiler=${MESHKIT_CXX:-c++}
source=${*: -1}
[[ -f $list && $source == rocksdb/*.cc ]] || exec "$compiler" "$@"

# librocksdb-sys brings its own build_version.cc.
mapfile -t files < <(grep '\.cc$' "$list" | grep -vx util/build_version.cc)
for i in "${!files[@]}"; do
    [[ rocksdb/${files[i]} == "$source" ]] || continue
    includes=''
    ((i % group)) || includes=$(printf '#include "%s"\n' "${files[@]:i:group}")
    "$compiler" "${@:1:$#-1}" -w -x c++ - <<<"$includes"
    exit
done
exec "$compiler" "$@"
