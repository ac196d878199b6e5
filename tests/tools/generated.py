"""Generates two clients from the OpenAPI document, and uses each to store a file, run an array on
it and read the results.
"""

import importlib
import inspect
import io
import os
import pkgutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

# Not text, so that a client that decodes it fails.
CONTENT = b"\xff\x00\r\n" + b"".join(b"%d\n" % (number * number) for number in range(10))
COMMAND = ["sh", "-c", "sed -n $((ZG_CHUNK + 2))p squares; cp squares copy"]


def generate(command):
    """Returns the address of the gateway and the token."""
    url, token = os.environ["ZG_URL"], os.environ["ZG_TOKEN"]
    request = urllib.request.Request(
        f"{url}/openapi.json", headers={"Authorization": f"Bearer {token}"}
    )
    Path("openapi.json").write_bytes(urllib.request.urlopen(request).read())
    subprocess.run(command, check=True)
    return url, token


def ended(read_job):
    while (job := read_job()).finished_at is None:
        time.sleep(0.05)
    return job


def openapi_python_client():
    command = [
        "openapi-python-client",
        "generate",
        "--path",
        "openapi.json",
        "--output-path",
        "first",
        "--fail-on-warning",
    ]
    url, token = generate(command)
    sys.path.insert(0, "first")
    from ziggurat_client import AuthenticatedClient, api, models
    from ziggurat_client.api.files import download_file, upload_file
    from ziggurat_client.api.jobs import get_chunk_log, get_job, list_chunks, submit_job
    from ziggurat_client.types import File

    client = AuthenticatedClient(url, token, raise_on_unexpected_status=True)
    file = upload_file.sync(client=client, body=File(io.BytesIO(CONTENT)))
    request = models.JobRequest(command=COMMAND, array="0-9", input_=[f"{file.id}:squares"])
    number = str(submit_job.sync(client=client, body=request).number)
    job = ended(lambda: get_job.sync(number, client=client))
    assert job.state == "finished" and job.spec.command == COMMAND, job

    chunks = list_chunks.sync(number, client=client, limit=10)
    assert download_file.sync(chunks[0].outputs[0].file, client=client).payload.read() == CONTENT
    assert get_job.sync("999999", client=client).error.code == "unknown_job"

    # Every read without a required parameter has a typed result.
    modules = [
        importlib.import_module(it.name)
        for it in pkgutil.walk_packages(api.__path__, f"{api.__name__}.")
        if not it.ispkg
    ]
    for module in modules:
        required = [
            it.name
            for it in inspect.signature(module.sync).parameters.values()
            if it.default is it.empty
        ]
        if module.__name__.split(".")[-1].startswith(("get_", "list_")) and required == ["client"]:
            result = module.sync(client=client)
            assert result is not None and not isinstance(result, models.Problem), (module, result)
    return sum(int(get_chunk_log.sync(number, chunk.chunk, client=client)) for chunk in chunks)


def openapi_generator():
    options = [
        "--generator-name",
        "python",
        "--global-property",
        "apiDocs=false,apiTests=false,modelDocs=false,modelTests=false",
    ]
    url, token = generate(
        [
            "openapi-generator-cli",
            "generate",
            "--input-spec",
            "openapi.json",
            "--output",
            "second",
            *options,
        ]
    )
    sys.path.insert(0, "second")
    import openapi_client as generated

    client = generated.ApiClient(generated.Configuration(host=url, access_token=token))
    files, jobs = generated.FilesApi(client), generated.JobsApi(client)
    file = files.upload_file(body=CONTENT)
    number = str(
        jobs.submit_job(
            generated.JobRequest(command=COMMAND, array="0-9", input=[f"{file.id}:squares"])
        ).number
    )
    job = ended(lambda: jobs.get_job(number))
    assert job.state == "finished" and job.spec.command == COMMAND, job

    chunks = jobs.list_chunks(number, limit=10)
    assert files.download_file(chunks[0].outputs[0].file) == CONTENT
    try:
        assert not jobs.get_job("999999")
    except generated.ApiException as error:
        assert error.status == 404 and "unknown_job" in error.body, error

    # Every read without a required parameter passes the validation of its result.
    for group in [
        files,
        jobs,
        generated.ClusterApi(client),
        generated.TasksApi(client),
        generated.LedgerApi(client),
        generated.MesosApi(client),
    ]:
        for name, method in inspect.getmembers(group, inspect.ismethod):
            is_plain = name.startswith(("get_", "list_")) and "_with" not in name
            if is_plain and all(
                it.default is not it.empty for it in inspect.signature(method).parameters.values()
            ):
                assert method() is not None, name
    return sum(int(jobs.get_chunk_log(number, chunk.chunk)) for chunk in chunks)
