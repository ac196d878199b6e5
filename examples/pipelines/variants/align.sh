#!/bin/bash
# Aligns the reads of a sample to the genome, and writes SAMPLE.bam.
set -euo pipefail
sample=$1
reads=$2

bwa mem -v 1 -R "@RG\tID:$sample\tSM:$sample" reference/genome.fa "$reads" |
  samtools sort -o "$sample.bam"
