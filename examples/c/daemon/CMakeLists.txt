# Install the library first, and set PKG_CONFIG_PATH if it is not in a standard place. Then run:
#
#     cmake -B build && cmake --build build
cmake_minimum_required(VERSION 3.13)
project(daemon C)

find_package(PkgConfig REQUIRED)
pkg_check_modules(KV REQUIRED IMPORTED_TARGET sunrpc-kv)
find_package(Threads REQUIRED)

add_executable(daemon daemon.c)
target_link_libraries(daemon PRIVATE PkgConfig::KV Threads::Threads)
