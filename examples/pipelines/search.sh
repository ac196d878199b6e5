#!/bin/sh
# Searches a genome for reads with BLAST: split the reads, search for each part, merge the tables.
set -eu
data=/usr/share/doc/bowtie2/examples
zcat $data/reference/lambda_virus.fa.gz > genome.fa
zcat $data/reads/longreads.fq.gz | awk 'NR % 4 == 1 { sub("@", ">"); print } NR % 4 == 2' | head -n 4000 > reads.fa

index=$(zg --quiet submit --wait --input genome.fa -- makeblastdb -in genome.fa -dbtype nucl -out genome)
parts=$(zg --quiet submit --wait --input reads.fa -- split -d -a 2 -l 400 reads.fa part.)
zg run --array 0-9 --input "job:$index/genome.*" --input "job:$parts/part.*" -- \
  sh -c 'blastn -db genome -query part.0$ZG_CHUNK -outfmt 6 -out hits.tsv'
zg run --input 'job:last/*/hits.tsv' --get merged -- sh -c 'sort hits.tsv > all.tsv'

makeblastdb -in genome.fa -dbtype nucl -out genome > /dev/null
blastn -db genome -query reads.fa -outfmt 6 | sort > alone.tsv
cmp merged/all.tsv alone.tsv
echo "$(wc -l < alone.tsv) hits, the same as without a cluster"
