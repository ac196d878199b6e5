#!/bin/bash
# Calls the variants in SAMPLE.bam, and writes SAMPLE.vcf.gz with its index.
set -euo pipefail
sample=$1
min_quality=$2

bcftools mpileup --no-version --fasta-ref reference/genome.fa "$sample.bam" |
  bcftools call --no-version --ploidy 1 --multiallelic-caller --variants-only |
  bcftools view --no-version --include "QUAL >= $min_quality" --output "$sample.vcf.gz"
bcftools index "$sample.vcf.gz"

# A last line in JSON becomes columns of `zg table call`.
echo "{\"variants\": $(bcftools index --nrecords "$sample.vcf.gz")}"
