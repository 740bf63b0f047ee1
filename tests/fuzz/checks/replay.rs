//! Runs a check on the inputs in `corpus/`.

use std::cell::Cell;
use std::path::Path;
use std::sync::Once;

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that records every panic in [`HAS_PANICKED`]. Tokio catches panics in tasks, but libFuzzer treats
/// them as failures, so the replay must detect them too.
fn note_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            print(panic);
        }));
    });
    HAS_PANICKED.set(false);
}

/// Runs `check` on every input in the corpus of `target`.
pub fn replay(target: &str, check: fn(&[u8])) {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = package.ancestors();
    let corpus = folders
        .find_map(|folder| std::fs::read_dir(folder.join("tests/fuzz/corpus").join(target)).ok())
        .expect("a corpus");
    note_panics();
    let mut count = 0;
    for (name, input) in corpus.flat_map(|file| inputs(&file.expect("a file").path())) {
        println!("{target}/{name}");
        check(&input);
        assert!(!HAS_PANICKED.get(), "a task panicked: {target}/{name}");
        count += 1;
    }
    assert!(count >= 5, "the corpus of {target} has only {count} inputs");
}

/// Returns the named inputs in a corpus file: every member of `generated.tar`, or otherwise the file itself.
fn inputs(path: &Path) -> Vec<(String, Vec<u8>)> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let content = std::fs::read(path).expect("an input");
    if name(path) != "generated.tar" {
        return vec![(name(path), content)];
    }
    let mut archive = tar::Archive::new(&content[..]);
    let members = archive.entries().expect("an archive").map(|member| {
        let mut member = member.expect("a member");
        let mut input = Vec::new();
        std::io::Read::read_to_end(&mut member, &mut input).expect("its content");
        (name(&member.path().expect("its name")), input)
    });
    members.collect()
}
