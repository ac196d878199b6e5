# Prints one of 16 strips of the Mandelbrot set:  awk -v strip=1 -v colour=1 -f mandelbrot.awk
#
# In colour, each character shows two points, one above the other. Without colour, it shows only the upper point.

BEGIN {
    split("17 17 18 18 19 20 26 32 38 45 81 117 153 189 230 229 228 221 220 214 208 202 196 160 124 88 52", palette)
    palette[0] = 16
    size = 64
    for (y = (strip - 1) * size / 16; y < strip * size / 16; y += 2) {
        for (x = 0; x < size; x++) {
            if (colour) printf "\033[38;5;%d;48;5;%dm▀", palette[point(x, y)], palette[point(x, y + 1)]
            else printf "%s", substr("@   ....::::----====++++****", point(x, y) + 1, 1)
        }
        print colour ? "\033[0m" : ""
    }
}

# The colour of a point: 0 inside the set, otherwise 1 to 27, from the average of 64 samples.
function point(x, y,    i, j, steps, sum, outside, colour_number) {
    for (i = 0; i < 8; i++)
        for (j = 0; j < 8; j++) {
            steps = escape((x + i / 8) * 3 / size - 2.2, (y + j / 8) * 3 / size - 1.5)
            if (steps) { sum += log(steps); outside++ }
        }
    if (outside < 32) return 0
    colour_number = int(7 * sum / outside) + 1
    return colour_number < 27 ? colour_number : 27
}

# The number of steps z = z * z + c until |z| > 8, as a fraction so that colours change smoothly; 0 if never.
function escape(re, im,    x, y, xx, yy, steps) {
    for (steps = 1; steps <= 1500; steps++) {
        y = 2 * x * y + im
        x = xx - yy + re
        xx = x * x
        yy = y * y
        if (xx + yy > 64) return steps - log(log(xx + yy) / 2) / log(2)
    }
    return 0
}
