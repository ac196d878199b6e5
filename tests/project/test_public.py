"""Public projects, each with the command of its own README and no option, against a local run.

They are the projects from our trials that a package registry has. Where it has only the tool, a
short script stands for the project. The machines have no network.
"""

import re
import shlex

import pytest

from lab.software import REPOSITORY, copy_tree

pytestmark = [pytest.mark.public, pytest.mark.kinds("root", "rootless")]

COMMIT = "git add -A && git -c user.name=ann -c user.email=ann@example.org commit -qm import"
# The newest version needs a newer git than Debian 12 has.
GITPYTHON = "gitpython==3.1.45"
SACRED_EXAMPLE = """from sacred import Experiment
experiment = Experiment()
@experiment.automain
def main(): print("Hello world!")
"""
MLFLOW_EXAMPLE = """import mlflow
with mlflow.start_run() as run:
    mlflow.log_metric("rmse", 0.5)
print("commit", mlflow.get_run(run.info.run_id).data.tags["mlflow.source.git.commit"])
"""
ONNX_MODEL = "hf_hub_download('Xenova/all-MiniLM-L6-v2', 'onnx/model_quantized.onnx')"
ONNX_EXAMPLE = f"""import numpy, onnxruntime
from huggingface_hub import hf_hub_download
session = onnxruntime.InferenceSession({ONNX_MODEL})
ids = numpy.array([[101, 7592, 102]])
inputs = dict(input_ids=ids, attention_mask=ids * 0 + 1, token_type_ids=ids * 0)
print("vector", session.run(None, inputs)[0][0, 0, :3].round(3))
"""
SNAKEFILE = """BOOKS = glob_wildcards("data/{book}.txt").book
rule all:
    input: expand("statistics/{book}.data", book=BOOKS)
rule count:
    input: "data/{book}.txt"
    output: "statistics/{book}.data"
    shell: "tr ' ' '\\n' < {input} | sort | uniq -c > {output}"
"""
PLOT = """import hashlib, pathlib
from matplotlib import pyplot
pyplot.plot([len(path.read_text()) for path in sorted(pathlib.Path("data").iterdir())])
pyplot.savefig("plot.png")
print("plot", hashlib.md5(pathlib.Path("plot.png").read_bytes()).hexdigest())
"""
CONDA_RULES = """rule all:
    input: expand("{name}.txt", name=["a", "b"])
rule query:
    output: "{name}.txt"
    conda: "jq.yaml"
    shell: "command -v jq > {output}; jq -n '6 * 7' >> {output}"
"""
# From Optuna's page on parallelization.
OPTUNA_EXAMPLE = """import optuna
from optuna.storages import JournalStorage
from optuna.storages.journal import JournalFileBackend
from ziggurat import Executor

def load():
    storage = JournalStorage(JournalFileBackend(file_path="./journal.log"))
    return optuna.create_study(study_name="study", storage=storage, load_if_exists=True)

def run(_):
    load().optimize(lambda trial: (trial.suggest_float("x", -10, 10) - 2) ** 2, n_trials=3)

if __name__ == "__main__":
    with Executor(4) as pool:
        list(pool.map(run, range(4)))
    print(len(load().trials), "trials")
"""


def install(ann, script):
    """Runs a script where it reaches the registries, with the user's home and project directory."""
    settings = 'for file in .config/pip .pip .npmrc .condarc; do cp -r --parents $file "$0"; done'
    enter = f'(cd; {settings}) 2> /dev/null; export HOME="$0"; set -e; '
    ann.install("bash", "-c", enter + script, ann.home)


def clone(ann, name, version):
    """Makes the project a repository with the source distribution of a Python package."""
    download = f"pip download -q --no-deps --no-binary {name} -d ../sdist {name}=={version}"
    install(
        ann,
        f"/usr/bin/python3 -m venv ../pip; ../pip/bin/{download}; "
        "tar --no-same-owner -xf ../sdist/* --strip-components 1; rm -r ../sdist ../pip",
    )
    ann.ok(f"git init -q && echo .venv >> .gitignore && {COMMIT} && git tag {version}")


def clone_from_debian(ann, name):
    """Makes the project a repository with the upstream source of a Debian package."""
    apt = "apt-get -qq -o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts=$PWD"
    apt += " -o Dir::State::lists=$PWD/lists -o Dir::Cache=$PWD/cache"
    install(
        ann,
        "mkdir -p ../apt/lists/partial ../apt/cache; (cd ../apt; "
        "sed 's/^Types: deb$/Types: deb-src/' /etc/apt/sources.list.d/debian.sources > a.sources; "
        f"{apt} update; {apt} source --download-only {name}); "
        "tar --no-same-owner -xf ../apt/*.orig.tar.* --strip-components 1; rm -r ../apt",
    )
    ann.ok(f"git init -q && {COMMIT}")


def make_venv(ann, *packages):
    install(
        ann,
        "git config --global safe.directory '*'; /usr/bin/python3 -m venv .venv; "
        f".venv/bin/pip install -q {shlex.join(packages)}",
    )
    ann.profile = ". .venv/bin/activate; "


def add_our_package(ann):
    copy_tree(REPOSITORY / "python/src", next(ann.directory.glob(".venv/lib/*/site-packages")))


def compare(ann, command, wanted):
    """Expects success, and the same matches of the pattern `wanted` as in a local run."""
    local = ann.run(command)
    found = re.findall(wanted, local.output + local.error)
    assert local.code == 0 and found, local

    for _ in range(2):
        remote = ann.run(f"zg run --get . -- {command}")
        assert remote.code == 0, remote
        assert re.findall(wanted, remote.output + remote.error) == found, remote


def test_pluggy_runs_its_tests_and_builds_with_its_version(ann):
    clone(ann, "pluggy", "1.5.0")
    make_venv(ann, "-e", ".", "pytest==8.3.3", "build", "setuptools_scm<9", "wheel")

    compare(ann, "pytest", r"\d+ passed")
    compare(ann, "python -m build --no-isolation --sdist", r"built pluggy-1\.5\S+")


def test_itsdangerous_runs_its_tests_with_uv(ann):
    clone(ann, "itsdangerous", "2.2.0")
    install(
        ann,
        "/usr/bin/python3 -m pip install -q --user --break-system-packages uv; "
        "~/.local/bin/uv add -q --python /usr/bin/python3 --dev pytest freezegun",
    )
    ann.profile = "export PATH=~/.local/bin:$PATH UV_OFFLINE=1 UV_FROZEN=1; "

    compare(ann, "uv run pytest", r"\d+ passed")


def test_sacred_records_the_commit_and_keeps_all_runs(ann):
    # The source distribution lacks the examples.
    ann.write({"examples/01_hello_world.py": SACRED_EXAMPLE})
    clone(ann, "sacred", "0.8.7")
    make_venv(ann, "sacred==0.8.7", "numpy<2", "setuptools<80", GITPYTHON)
    ann.ok("rm -r sacred")

    compare(ann, "python examples/01_hello_world.py -F runs", r"Hello world!")
    commit = ann.ok("git rev-parse HEAD").strip()
    ann.ok(f"grep -l {commit} runs/*/run.json | wc -l", "3\n")


def test_optuna_and_hydra_run_from_a_subdirectory_with_user_packages(ann):
    install(
        ann,
        "/usr/bin/python3 -m pip install -q --user --break-system-packages optuna hydra-core",
    )
    ann.write(
        {
            "code/conf/config.yaml": "trials: 5\n",
            "code/tune.py": (
                "import hydra, optuna\n"
                "@hydra.main(version_base=None, config_path='conf', config_name='config')\n"
                "def main(config):\n"
                "    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=1))\n"
                "    study.optimize(lambda it: it.suggest_float('x', -9, 9) ** 2, config.trials)\n"
                "    print('best', study.best_params)\n"
                "main()\n"
            ),
        }
    )
    ann.ok("git init -q")
    ann.profile = "cd code; "

    compare(ann, "python3 tune.py trials=7", r"best \{.*")


def test_minimist_runs_its_tests_with_npm(ann):
    install(
        ann,
        "tar -xf $(npm pack --silent minimist@1.2.8) --strip-components 1; rm *.tgz; "
        "npm pkg delete devDependencies scripts.pretest scripts.posttest; "
        "npm install --silent --ignore-scripts --save-dev tape nyc@10",
    )

    compare(ann, "npm test", r"# pass +\d+")


def test_a_jar_in_the_home_checks_a_page(ann):
    install(
        ann,
        "mkdir ~/tools; cd ~/tools; tar -xf $(npm pack --silent vnu-jar@23.4.11); "
        "mv package/build/dist/vnu.jar .; rm -r package *.tgz",
    )
    ann.write({"index.html": "<!DOCTYPE html><title>a</title><p><b>a</p>\n"})

    compare(ann, "java -jar ~/tools/vnu.jar --exit-zero-always index.html", r"error: .*")


def test_pixi_runs_a_program_of_its_environment(ann):
    install(
        ann,
        "micromamba create -q -y -p ~/pixi -c conda-forge pixi; mkdir -p ~/.pixi/bin; "
        "cp ~/pixi/bin/pixi ~/.pixi/bin; rm -r ~/pixi; "
        "~/.pixi/bin/pixi init -q; ~/.pixi/bin/pixi add -q jq",
    )
    ann.profile = "export PATH=~/.pixi/bin:$PATH; "

    compare(ann, "pixi run jq -n 6*7", r"^42")


def test_cjson_runs_its_tests_with_make_and_with_ctest(ann):
    clone_from_debian(ann, "cjson")

    compare(ann, "make -B test", r'"name":.*')

    ann.ok("make clean && cmake -B build && cmake --build build")
    compare(ann, "ctest --test-dir build", r"100% tests passed.*")


def test_samtools_reads_its_example(ann):
    clone_from_debian(ann, "samtools")

    compare(ann, "samtools view examples/toy.sam", r"r00\d.*")


def test_r_loads_a_package_of_the_users_library(ann):
    library = ann.ok("""Rscript -e 'cat(path.expand(Sys.getenv("R_LIBS_USER")))'""")
    install(
        ann,
        f"apt-get -qq download r-cran-jsonlite; dpkg-deb -x *.deb deb; mkdir -p {library}; "
        f"mv deb/usr/lib/R/site-library/* {library}; rm -r deb *.deb",
    )
    ann.write({"show.R": "cat(find.package('jsonlite'), jsonlite::toJSON(1:3), '\\n')\n"})

    compare(ann, "Rscript show.R", rf"{library}/jsonlite \[1,2,3\]")


def test_mlflow_records_the_commit_and_keeps_all_runs(ann):
    ann.write({"train.py": MLFLOW_EXAMPLE, ".gitignore": ".venv\nmlruns\n"})
    ann.ok(f"git init -q && {COMMIT}")
    make_venv(ann, "mlflow-skinny==2.22.0", "setuptools<80", GITPYTHON)

    compare(ann, "python train.py", r"commit \w{40}")
    ann.ok("ls mlruns/0/*/metrics/rmse | wc -l", "3\n")


def test_a_model_comes_from_the_cache_of_hugging_face(ann):
    ann.write({"embed.py": ONNX_EXAMPLE})
    make_venv(ann, "onnxruntime", "huggingface_hub<1")
    install(ann, f'.venv/bin/python -c "from huggingface_hub import *; {ONNX_MODEL}"')
    ann.profile += "export HF_HUB_OFFLINE=1; "
    # onnxruntime keeps an id of the computer there, which is worth a prompt.
    ann.ok("mkdir -p ~/.cache/Microsoft && zg allow ~/.cache/Microsoft")

    compare(ann, "python embed.py", r"vector .*")


def test_snakemake_counts_words_and_a_conda_environment_plots_them(ann):
    ann.write({"Snakefile": SNAKEFILE, "plot.py": PLOT, "data/a.txt": "a b a", "data/b.txt": "b"})
    make_venv(ann, "snakemake==8.30.0")
    install(ann, "micromamba create -q -y -p ~/conda -c conda-forge python=3.12 matplotlib-base")

    compare(ann, "snakemake --cores 1 --forceall", r"3 of 3 steps")

    ann.profile = "export CONDA_PREFIX=~/conda PATH=~/conda/bin:$PATH; "
    compare(ann, "python plot.py", r"plot \w+")


def test_our_plugin_for_snakemake_runs_a_rule_in_its_conda_environment(ann):
    environment = "channels: [conda-forge]\ndependencies: [jq]\n"
    ann.write({"Snakefile": CONDA_RULES, "jq.yaml": environment})
    make_venv(ann, "snakemake==9.27.2", "cloudpickle")
    add_our_package(ann)
    # The laptop has no network, so it builds the environment from conda's cache.
    install(
        ann,
        "micromamba create -q -y -p ~/conda -c conda-forge conda; "
        "~/conda/bin/conda env create -q -p ~/unused -f jq.yaml; rm -r ~/unused",
    )
    ann.profile += ". ~/conda/etc/profile.d/conda.sh; export CONDA_OFFLINE=1; "

    ann.ok("snakemake --executor ziggurat --jobs 2 --sdm conda")

    ann.ok("grep -c '/.snakemake/conda/.*/jq$' a.txt; tail -1 b.txt", "1\n42\n")


def test_optuna_has_all_trials_in_its_journal(ann):
    make_venv(ann, "optuna==4.5.0", "cloudpickle")
    add_our_package(ann)

    ann.write({"study.py": OPTUNA_EXAMPLE})
    ann.ok("python study.py", "12 trials\n")


def test_a_chapter_imports_and_reads_from_the_directories_above_it(ann):
    script = (
        "import glob, sys, numpy\nsys.path.append('..')\nfrom common.functions import mean\n"
        "print('means', [mean(numpy.loadtxt(it)) for it in sorted(glob.glob('../../data/*'))])\n"
    )
    ann.write({"book/ch01/run.py": script, "data/1.csv": "1\n3\n", "data/2.csv": "5\n7\n"})
    ann.write({"book/common/functions.py": "def mean(values): return float(values.mean())\n"})
    ann.ok("git init -q")
    make_venv(ann, "numpy")
    ann.profile += "cd book/ch01; "

    compare(ann, "python run.py", r"means \[2.0, 6.0\]")
