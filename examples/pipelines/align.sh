#!/bin/sh
# Aligns reads to a genome with BWA: index the genome, align parts of the reads, merge them with samtools.
set -eu
data=/usr/share/doc/bowtie2/examples
zcat $data/reference/lambda_virus.fa.gz > genome.fa
for mate in 1 2; do
  zcat $data/reads/reads_$mate.fq.gz | split -d -a 1 -l 8000 - $mate.
done

index=$(zg --quiet submit --wait --input genome.fa -- bwa index genome.fa)
zg run --array 0-4 -I N --input genome.fa --input "job:$index:." --input 1.N --input 2.N -- \
  sh -c 'bwa mem -v 1 genome.fa 1.N 2.N | samtools sort --no-PG -o part.bam'
zg run --input job:last:parts --get merged -- samtools merge --no-PG all.bam parts/0/part.bam parts/1/part.bam \
  parts/2/part.bam parts/3/part.bam parts/4/part.bam

bwa index genome.fa 2> /dev/null
for part in 0 1 2 3 4; do
  bwa mem -v 1 genome.fa 1.$part 2.$part 2> /dev/null | samtools sort --no-PG -o $part.bam
done
samtools merge --no-PG -f alone.bam 0.bam 1.bam 2.bam 3.bam 4.bam
samtools view merged/all.bam > all.sam
samtools view alone.bam | cmp - all.sam
echo "$(wc -l < all.sam) alignments, the same as without a cluster"
