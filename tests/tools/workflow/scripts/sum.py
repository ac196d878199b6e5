"""A script of the workflow. Snakemake defines the variable `snakemake`."""

total = sum(int(line) for path in snakemake.input for line in open(path))
open(snakemake.output[0], "w").write(str(total))
