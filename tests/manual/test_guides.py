"""The commands of the guides print what their pages show. Each page gets a new cluster."""

import pytest

from lab import REPOSITORY, Machine, Person, copy_venv, make_venv, tutorial, until
from lab.store import KEY, SECRET, Store

pytestmark = pytest.mark.needs("script")

# The pages that need more than one machine, and have tests of their own.
SPECIAL = {"run-mpi", "use-s3"}
GUIDES = sorted({page.stem for page in (REPOSITORY / "doc/guides").glob("*.md")} - SPECIAL)
OPERATIONS = ["backups", "budgets", "maintenance", "sharing"]
SCIKIT_LEARN = ["scikit-learn", "scipy", "numpy", "joblib", "threadpoolctl", "narwhals"]


def follow(page, reader):
    for step in tutorial.steps(page):
        if step.command.startswith("export "):
            # Each command gets a new shell.
            reader.profile += f"{step.command}\n"
        elif "# repeat until" in step.command:
            until(step.command, lambda: step.run_in_terminal(reader), ignoring=AssertionError)
        else:
            step.run_in_terminal(reader)


def ann_with_three_hosts(start_site):
    ann = start_site(hosts=3).ann
    ann.ok(r"sed -i -E 's/^Host h(.)/Host host\1/' ~/.ssh/config")
    return ann


def activate_own_venv(reader, *packages):
    reader.activate(make_venv(reader.home / "venv", *packages))
    reader.give(reader.home)


def enter_project(reader):
    reader.directory = reader.directory.rename(reader.home / "first-project")
    tutorial.copy_project(reader)


@pytest.mark.parametrize(
    "page",
    [pytest.param(f"guides/{name}", marks=pytest.mark.ci) for name in GUIDES]
    + [pytest.param(f"operations/{name}", marks=pytest.mark.slow) for name in OPERATIONS],
)
def test_a_page_as_written(programs, page):
    with Machine("laptop", programs) as laptop:
        reader = laptop.shell("ann", "ann", Person)
        enter_project(reader)
        if page == "guides/run-python-functions":
            activate_own_venv(reader, *SCIKIT_LEARN)
        elif page == "guides/run-a-sweep":
            reader.give(make_venv(reader.home / "venv", *SCIKIT_LEARN))
        elif page == "guides/run-snakemake":
            reader.activate(copy_venv(laptop.directory / "venv"))

        reader.ok("zg up")
        follow(page, reader)


@pytest.mark.ci
def test_the_first_week_as_written(start_site):
    ann = ann_with_three_hosts(start_site)
    ann.directory = ann.directory.rename(ann.home / "digits")
    activate_own_venv(ann, *SCIKIT_LEARN, "pandas", "python-dateutil")

    follow("getting-started/first-week", ann)


@pytest.mark.slow
def test_the_guide_to_ssh_as_written(start_site):
    follow("operations/ssh", ann_with_three_hosts(start_site))


@pytest.mark.slow
@pytest.mark.needs("mpicc", "mpirun")
def test_the_guide_to_mpi_as_written(start_site):
    ann = start_site(hosts=2).ann
    ann.ok("zg up h1 h2")

    follow("guides/run-mpi", ann)


@pytest.mark.public
def test_the_guide_to_s3_as_written(start_cluster):
    cluster = start_cluster(workers=1, rootless=True)
    ann = cluster.login("ann")
    enter_project(ann)

    store = Store(cluster.add_machine("s3"))
    store.write({f"raw/{it.name}": it.read_bytes() for it in (ann.directory / "data").iterdir()})
    keys = f"aws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"
    ann.write({"../.aws/config": f"[default]\nendpoint_url = {store.endpoint}\n"})
    ann.write({"../.aws/credentials": f"[default]\n{keys}"})

    follow("guides/use-s3", ann)
    assert "_zg_manifest" in store.read("lines")
