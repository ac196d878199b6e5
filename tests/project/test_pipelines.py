"""The pipeline of `examples/pipelines/variants`, compared with a local run after each edit."""

import shutil
from pathlib import Path

import pytest

from lab import REPOSITORY

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs("bwa", "samtools", "bcftools"),
    pytest.mark.skipif(
        not Path("/usr/share/doc/bowtie2/examples/reads").is_dir(),
        reason="needs the package bowtie2-examples",
    ),
]

# Runs the stages without a cluster, and leaves the files in ~/local as `--get` arranges them.
LOCAL_RUN = """
set -e
rm -rf ~/copy ~/local; cp -r . ~/copy; cd ~/copy
tail -n +2 samples.csv | while IFS=, read -r sample reads min_quality; do
    ./align.sh $sample $reads
    ./call.sh $sample $min_quality
    install -D -t ~/local/align/sample=$sample $sample.bam
    install -D -t ~/local/call/sample=$sample $sample.vcf.gz $sample.vcf.gz.csi
done
cd ~/local; mkdir merge
bcftools merge --no-version call/*/*.vcf.gz > merge/all.vcf
"""
# Each edit, and the sample that it affects. The new sample comes first, so all others move.
EDITS = [
    ("sed -i '1a east,reads/east.fq,30' samples.csv", "east"),
    ("head -n 6000 reads/east.fq > reads/south.fq", "south"),
    ("sed -i '/^north/s/,30$/,100/' samples.csv", "north"),
]


def files(directory):
    paths = [path for path in directory.rglob("*") if path.is_file()]
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


class Pipeline:
    def __init__(self, ann):
        self.ann = ann
        self.runs = set()

    def run(self, option):
        """Compares a run with a local one. Returns the samples that ran, by stage."""
        self.ann.ok(LOCAL_RUN)
        self.ann.ok(f"zg run --file pipeline.toml {option} --get results")

        fetched = files(self.ann.directory / "results")
        local = files(self.ann.home / "local")
        assert sorted(fetched) == sorted(local)
        assert [name for name in local if fetched[name] != local[name]] == []

        return {stage: self.new_runs(stage) for stage in ["align", "call", "merge"]}

    def new_runs(self, stage):
        """The cache marks the results that it reuses. A resumed one keeps its measurements."""
        rows = self.ann.json(f"table {stage}", "rows")
        chunks = self.ann.json(f"chunk list {stage}", "chunks")

        samples = []
        for row, chunk in zip(rows, chunks, strict=True):
            sample = row.get("sample", "all")
            run = (stage, sample, chunk["cpu_us"], chunk["max_rss_bytes"], row["seconds"])
            if not chunk["reused"] and run not in self.runs:
                samples.append(sample)
            self.runs.add(run)
        return samples


@pytest.mark.parametrize("option", ["", "--cache", "--resume"], ids=["plain", "cache", "resume"])
def test_the_example_equals_a_local_run_after_each_edit(ann, option):
    shutil.copytree(REPOSITORY / "examples/pipelines/variants", ann.directory, dirs_exist_ok=True)
    ann.give(ann.directory)
    ann.ok("./prepare.sh")
    pipeline = Pipeline(ann)

    samples = ["north", "south", "west"]
    assert pipeline.run(option) == {"align": samples, "call": samples, "merge": ["all"]}

    for edit, sample in EDITS:
        ann.ok(edit)
        ran = [sample] if option else ["east", *samples]
        assert pipeline.run(option) == {"align": ran, "call": ran, "merge": ["all"]}, edit

    if option:
        assert pipeline.run(option) == {"align": [], "call": [], "merge": []}
