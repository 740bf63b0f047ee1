//! Runs a check on the inputs in `corpus/`.

use std::cell::Cell;
use std::path::Path;
use std::sync::Once;

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Notes every panic in [`HAS_PANICKED`]. A runtime catches those of its tasks, which libFuzzer treats as failures.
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
        .find_map(|folder| std::fs::read_dir(folder.join("fuzz/corpus").join(target)).ok())
        .expect("a corpus");
    note_panics();
    let mut count = 0;
    for file in corpus {
        let path = file.expect("a file").path();
        println!("{}", path.display());
        check(&std::fs::read(&path).expect("an input"));
        assert!(!HAS_PANICKED.get(), "a task panicked: {}", path.display());
        count += 1;
    }
    assert!(count >= 5, "the corpus of {target} has only {count} inputs");
}
