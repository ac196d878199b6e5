#!/bin/sh
# Makes a reference genome and the reads of four samples from Bowtie 2's examples.
set -eu
data=/usr/share/doc/bowtie2/examples
mkdir -p reference reads

zcat $data/reference/lambda_virus.fa.gz > reference/genome.fa
bwa index reference/genome.fa 2> /dev/null
samtools faidx reference/genome.fa

part=1
for sample in east north south west; do
  zcat $data/reads/reads_1.fq.gz | paste - - - - | split -n r/$part/4 | tr '\t' '\n' > reads/$sample.fq
  part=$((part + 1))
done
