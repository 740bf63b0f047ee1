//! Reads manifests from files, from standard input, or from a cluster.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use weft_convert::SourceFile;

use crate::failure::{CliExit, CliFailure};

/// The file name of the objects that are read from a cluster. Their line numbers have no meaning for the user.
pub(super) const CLUSTER_FILE: &str = "(cluster)";
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Maximum depth of directories, which also ends a cycle of symbolic links.
const DEPTH_MAX: usize = 32;
const BUILT_IN_RESOURCES: [&str; 11] = [
    "namespaces",
    "services",
    "pods",
    "deployments.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "replicasets.apps",
    "jobs.batch",
    "cronjobs.batch",
    "ingresses.networking.k8s.io",
    "ingressclasses.networking.k8s.io",
];
/// The suffixes of the names of the custom resources that are read.
const CUSTOM_RESOURCES: [&str; 5] = [
    ".istio.io",
    ".linkerd.io",
    ".gateway.networking.k8s.io",
    ".smi-spec.io",
    "rollouts.argoproj.io",
];
/// Select only the ConfigMaps with mesh-wide settings, because other ConfigMaps can be large or confidential.
const CONFIG_MAP_SELECTORS: [&str; 5] = [
    "--selector=app.kubernetes.io/name=ingress-nginx",
    "--field-selector=metadata.name=ingress-nginx-controller",
    "--selector=istio.io/rev",
    "--field-selector=metadata.name=istio",
    "--field-selector=metadata.name=linkerd-config",
];

pub(super) fn of_paths(paths: &[PathBuf]) -> Result<Vec<SourceFile>, CliFailure> {
    let mut files = Vec::new();
    for path in paths {
        let count = files.len();
        add_path(path, 0, &mut files)?;
        if files.len() == count {
            return Err(unreadable(
                path,
                &io::Error::other("it has no .yaml, .yml or .json files"),
            ));
        }
    }
    Ok(files)
}

/// Lists all objects that the conversion reads. A kind that cannot be listed is an error, because a missing policy
/// would look like permission.
pub(super) fn of_cluster(context: Option<&str>) -> Result<Vec<SourceFile>, CliFailure> {
    let definitions = kubectl_get(context, &["customresourcedefinitions", "--output=name"])?;
    let custom = definitions
        .lines()
        .filter_map(|line| Some(line.rsplit_once('/')?.1));
    let custom = custom.filter(|name| CUSTOM_RESOURCES.iter().any(|suffix| name.ends_with(suffix)));
    let resources = BUILT_IN_RESOURCES
        .into_iter()
        .chain(custom)
        .map(|name| vec![name]);
    let config_maps = CONFIG_MAP_SELECTORS.map(|selector| vec!["configmaps", selector]);
    let lists = resources.chain(config_maps).map(|mut arguments| {
        arguments.extend(["--all-namespaces", "--output=json"]);
        Ok(SourceFile {
            name: CLUSTER_FILE.to_owned(),
            text: kubectl_get(context, &arguments)?,
        })
    });
    lists.collect()
}

fn kubectl_get(context: Option<&str>, arguments: &[&str]) -> Result<String, CliFailure> {
    let mut command = Command::new("kubectl");
    command
        .args(context.map(|name| format!("--context={name}")))
        .arg("get")
        .args(arguments);
    let output = command.stdin(Stdio::null()).output().map_err(|error| {
        CliFailure::new(CliExit::Config, format!("cannot run kubectl: {error}"))
            .hint("install kubectl, or pass files instead of -cluster")
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason =
        weft_base::terminal::printable_line(errors.trim_end().lines().last().unwrap_or_default());
    let message = format!("cannot list {}: {reason}", arguments[0]);
    Err(if errors.contains("Forbidden") {
        CliFailure::new(CliExit::Denied, message)
            .hint("the command needs permission to list this kind in all namespaces")
    } else {
        CliFailure::new(CliExit::Unreachable, message)
    })
}

fn add_path(path: &Path, depth: usize, files: &mut Vec<SourceFile>) -> Result<(), CliFailure> {
    let fail = |error| unreadable(path, &error);
    if path == "-" {
        files.push(read("(stdin)".to_owned(), io::stdin().lock()).map_err(fail)?);
    } else if !path.is_dir() {
        let file = File::open(path).and_then(|file| read(path.display().to_string(), file));
        files.push(file.map_err(fail)?);
    } else if depth == DEPTH_MAX {
        return Err(fail(io::Error::other("directories are nested too deeply")));
    } else {
        let entries = path
            .read_dir()
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut entries: Vec<PathBuf> = entries.map_err(fail)?;
        entries.sort();
        for entry in entries {
            let is_hidden = entry
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            let is_manifest = entry.extension().is_some_and(|own| {
                ["yaml", "yml", "json"]
                    .iter()
                    .any(|known| own.eq_ignore_ascii_case(known))
            });
            if !is_hidden && (is_manifest || entry.is_dir()) {
                add_path(&entry, depth + 1, files)?;
            }
        }
    }
    Ok(())
}

fn read(name: String, source: impl Read) -> io::Result<SourceFile> {
    let mut source = source.take(FILE_BYTES_MAX + 1);
    let text = weft_base::text_encoding::read_to_string(&mut source)?;
    if source.limit() == 0 {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            FILE_BYTES_MAX >> 20
        )));
    }
    Ok(SourceFile { name, text })
}

fn unreadable(path: &Path, error: &io::Error) -> CliFailure {
    CliFailure::usage(error.to_string()).context(&format!("cannot read {}", path.display()))
}
