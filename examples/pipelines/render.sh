#!/bin/sh
# Renders a picture with POV-Ray in six strips, and joins them.
set -eu
cp /usr/share/doc/povray/examples/advanced/woodbox.pov scene.pov
size='+W320 +H240 -D'

zg run --array 0-5 --input scene.pov -- sh -c "first=\$((ZG_CHUNK * 40))
  povray $size +Iscene.pov +SR\$((first + 1)) +ER\$((first + 40)) +Ostrip.png &&
  convert strip.png -crop 320x40+0+\$first +repage strip.png"
zg run --input job:last:strips --get picture -- sh -c 'convert strips/*/strip.png -append picture.png'

povray $size +Iscene.pov +Oalone.png 2> /dev/null
compare -metric AE picture/picture.png alone.png null: && echo ' different pixels: the same as without a cluster'
