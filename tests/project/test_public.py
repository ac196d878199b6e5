"""Public projects, each with the command of its own README and no option, against a local run.

They are those of our survey that a package registry has. The machines have no network.
"""

import re
import shlex

import pytest

pytestmark = pytest.mark.public

COMMIT = "git add -A && git -c user.name=ann -c user.email=ann@example.org commit -qm import"
SACRED_EXAMPLE = """from sacred import Experiment
experiment = Experiment()
@experiment.automain
def main(): print("Hello world!")
"""


def install(ann, script):
    """Runs a script where it reaches the registries, with the user's home and folder."""
    settings = 'for file in .config/pip .pip .npmrc .condarc; do cp -r --parents $file "$0"; done'
    enter = f'(cd; {settings}) 2> /dev/null; export HOME="$0"; set -e; '
    ann.install("bash", "-c", enter + script, ann.home)


def clone(ann, name, version):
    """Makes the folder a repository with the source distribution of a Python package."""
    download = f"pip download -q --no-deps --no-binary {name} -d ../sdist {name}=={version}"
    install(
        ann,
        f"/usr/bin/python3 -m venv ../pip; ../pip/bin/{download}; "
        "tar --no-same-owner -xf ../sdist/* --strip-components 1; rm -r ../sdist ../pip",
    )
    ann.ok(f"git init -q && echo .venv >> .gitignore && {COMMIT} && git tag {version}")


def make_venv(ann, *packages):
    install(
        ann,
        "git config --global safe.directory '*'; /usr/bin/python3 -m venv .venv; "
        f".venv/bin/pip install -q {shlex.join(packages)}",
    )
    ann.profile = ". .venv/bin/activate; "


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
    make_venv(ann, "sacred==0.8.7", "numpy<2", "setuptools<80")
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
