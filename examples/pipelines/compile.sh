#!/bin/sh
# Compiles GoogleTest and its samples in 21 pieces, links the objects and runs the tests.
set -eu
rm -rf gtest alone && cp -r /usr/src/googletest/googletest gtest
ls gtest/src/*.cc gtest/samples/sample[124].cc gtest/samples/sample[1-8]_unittest.cc | grep -v gtest-all > pieces

zg run --each-line pieces -I {} --input gtest -- g++ -O1 -Igtest -Igtest/include -c {}
zg run --input 'job:last/*/*.o' --get built -- sh -c 'g++ *.o -o tests'
zg run --input job:last/tests -- ./tests | tail -n 1

mkdir alone && cp -r gtest alone && cd alone
xargs -n 1 g++ -O1 -Igtest -Igtest/include -c < ../pieces
g++ *.o -o tests
cmp tests ../built/tests
echo "$(wc -l < ../pieces) pieces, the same program as without a cluster"
