"""The recipes of docs/integrate/shipping.md and testing.md, as they are written there."""

import json
import re
import shutil

import pytest
import sdk_support as sdk
from sdk_programs import SOURCES

from conftest import TRINE

FAKES = {"java": "Java", "dotnet": ".NET", "node": "Node", "python": "Python", "go": "Go"}
NODE_TOOLS = ["esbuild@0.28.2", "webpack@5.114.4", "webpack-cli@6.0.1", "jest@30.5.2"]
NODE_MAIN = """
require('trine').createClient()
  .then((it) => it.acquire('cad-pro'))
  .then((it) => console.log(it.state));
"""
JEST_TEST = """
const { createClient, TrineError } = require('trine');
test('the environment', async () => {
  await expect(createClient()).rejects.toThrow(TrineError);
  Object.assign(process.env, %s);
  const client = await createClient();
  expect((await client.acquire('cad-pro')).state).toBe('held');
  await client.close();
}, 60000);
"""


def recipe(page, heading):
    """The first code block under a heading."""
    text = (sdk.SOURCE.parent / f"docs/integrate/{page}.md").read_text()
    return re.search(rf"# {re.escape(heading)}\n.*?```\w+\n(.*?)```", text, re.DOTALL)[1]


@pytest.fixture(scope="module", autouse=True)
def one_seat(cluster):
    """A deployment that kept its seat would lock out the next one."""
    cluster.license("cad-pro", "--seats", 1)


def shell(script, cwd, language=None, **options):
    tools = f"source {sdk.SOURCE}/{language}/toolchain.sh\n" if language else ""
    return sdk.run(["bash", "-euc", tools + script], cwd=cwd, **options).stdout


def install(language, text, project):
    source = project.with_suffix(".source") / SOURCES[language]
    source.parent.mkdir()
    source.write_text(text)
    return sdk.install(language, source, project)


@pytest.fixture(scope="module")
def java(cluster):
    project = cluster.home / "java"
    install(
        "java",
        sdk.with_root(cluster, recipe("java", "Use the Java library"), cluster.home),
        project,
    )
    return project


@pytest.fixture(scope="module")
def node(cluster):
    project = cluster.home / "node"
    install("node", "", project)
    sdk.run(["npm", "install", "--ignore-scripts", "--no-audit", *NODE_TOOLS], cwd=project)
    (project / "main.js").write_text(NODE_MAIN)
    return project


@sdk.needs("java")
def test_tomcat_frees_the_class_loaders_of_five_deployments(cluster, java, tmp_path):
    shutil.copytree(java / "target/dependency", tmp_path / "webapp/WEB-INF/lib")
    for file in ("pom.xml", "src/test/java/Redeploy.java"):
        shutil.copy(sdk.SOURCE / "java" / file, tmp_path)
    (tmp_path / "Licensing.java").write_text(recipe("shipping", "Tomcat"))
    build = """
        mvn -q org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
          -DexcludeArtifactIds=jna -DoutputDirectory=tomcat
        javac -cp 'tomcat/*:webapp/WEB-INF/lib/*' -d webapp/WEB-INF/classes Licensing.java
    """
    shell(build, tmp_path, "java")
    # The JDK's caches refer to classes softly, which keeps them until memory is short.
    run = "java -XX:SoftRefLRUPolicyMSPerMB=0 -cp 'tomcat/*' Redeploy.java"
    output = shell(run, tmp_path, "java", env=cluster.app_env)
    assert (output.count("HELD"), output.splitlines()[-1]) == (5, "0 remain")


@sdk.needs("java")
def test_a_relocated_jar_takes_a_seat(cluster, java):
    plugins = f"<build><plugins>{recipe('shipping', 'Shading')}</plugins></build></project>"
    (java / "shade.xml").write_text((java / "pom.xml").read_text().replace("</project>", plugins))
    build = """
        mvn -q -f shade.xml org.apache.maven.plugins:maven-{jar-plugin:3.4.2:jar,shade-plugin:shade}
        jar -tf target/example-1.jar
    """
    assert "com/example/licensing/Seat.class" in shell(build, java, "java")
    run = "java -cp target/example-1.jar Main"
    assert shell(run, java, "java", env=cluster.app_env).startswith("licensed")


@sdk.needs("java")
def test_a_linked_runtime_takes_a_seat(cluster, java):
    shell(
        "install -Dt modules target/dependency/trine*\n" + recipe("shipping", "jlink"), java, "java"
    )
    run = "runtime/bin/java -cp target/classes Main"
    assert shell(run, java, env=cluster.app_env).startswith("licensed")


@sdk.needs("dotnet")
def test_a_plug_in_is_unloaded_five_times_and_then_loaded_from_its_path(cluster, tmp_path):
    package = '<PackageReference Include="Trine.Client" Version="*" />'
    for name, setting, reference in [
        ("Plugin", recipe("shipping", ".NET plug-ins"), package),
        ("PluginHost", "<OutputType>Exe</OutputType>", ""),
    ]:
        (tmp_path / name).mkdir()
        shutil.copy(sdk.SOURCE / f"dotnet/tests/{name}.cs", tmp_path / name)
        (tmp_path / name / f"{name}.csproj").write_text(f"""
            <Project Sdk="Microsoft.NET.Sdk"><ItemGroup>{reference}</ItemGroup><PropertyGroup>
            <TargetFramework>net8.0</TargetFramework><ImplicitUsings>enable</ImplicitUsings>
            {setting}</PropertyGroup></Project>""")
        build = f"dotnet build --source {sdk.BUILT}/dotnet/ --packages ../packages --output bin"
        shell(build, tmp_path / name, "dotnet")
    run = "dotnet PluginHost/bin/PluginHost.dll $PWD/Plugin/bin/Plugin.dll"
    output = shell(run, tmp_path, "dotnet", env=cluster.app_env)
    assert output == "Held\n" * 5 + "0 remain\nHeld\n"


@sdk.needs("node")
@pytest.mark.parametrize("bundler", ["esbuild", "webpack"])
def test_a_bundle_takes_a_seat_without_node_modules(cluster, node, bundler, tmp_path):
    shell(recipe("shipping", bundler), node)
    bundle = ["node", f"{shutil.move(node / 'dist', tmp_path)}/main.js"]
    assert sdk.run(bundle, cluster.app_env).stdout == "held\n"
    shutil.rmtree(tmp_path / "dist/trine-native")
    remedies = sdk.run(bundle, cluster.app_env, code=1).stderr
    assert f"to {tmp_path}/dist/trine-native" in remedies and "serverExternalPackages" in remedies


@sdk.needs("node")
def test_each_jest_file_has_its_own_environment(cluster, node):
    variables = {name: it for name, it in cluster.app_env.items() if name.startswith("TRINE_")}
    for name in "ab":
        (node / f"{name}.test.js").write_text(JEST_TEST % json.dumps(variables))
    done = sdk.run([node / "node_modules/.bin/jest", "--runInBand"], cluster.bare_env, cwd=node)
    assert "2 passed" in done.stderr


@pytest.mark.parametrize("language", [it for it in FAKES if it in sdk.LANGUAGES])
def test_a_fake_seat_throws_a_fake_error(cluster, language, tmp_path):
    command = install(language, recipe("testing", FAKES[language]), tmp_path / "project")
    assert sdk.run(command, cluster.bare_env).stdout == "SEAT_REVOKED\n"


def test_ci_needs_no_server(cluster, tmp_path):
    take = "trine run cad-pro --vendor-root test-vendor/vendor.root -- echo licensed"
    script = f"PATH={TRINE.parent}:$PATH\n{recipe('testing', 'CI without a server')}{take}"
    assert shell(script, tmp_path, env=cluster.bare_env).endswith("\nlicensed\n")
