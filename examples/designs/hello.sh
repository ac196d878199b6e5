#!/bin/sh
echo "hello from run $ZG_CHUNK"
