//! Tests for the disk and memory usage of views of large services.

use std::path::Path;

use super::*;

/// An agent with a stored view of the service `web`.
struct StoringAgent {
    fixture: ViewsFixture,
    server: Server,
    id: u64,
    slice: ViewSlice,
    dir: tempfile::TempDir,
}

fn web() -> ViewTopic {
    ViewTopic::service("web")
}

fn stored_in(dir: &Path) -> ViewsConfig {
    ViewsConfig {
        dir: Some(dir.into()),
        ..ViewsConfig::default()
    }
}

fn register(fixture: &mut ViewsFixture, number: usize, service: &str, output: String) {
    let node = format!("n{number}");
    let check = v1::Check {
        node: node.clone(),
        id: service.into(),
        service_id: service.into(),
        status: "passing".into(),
        output,
        ..v1::Check::default()
    };
    fixture.register_with_checks(&node, service, vec![check]);
}

/// Waits for the periodic background work to run. The clock is paused, so no real time passes.
async fn wait_for_periodic_work(server: &Server) {
    server.bookmark(Duration::ZERO);
    tokio::time::sleep(Duration::from_secs(3)).await;
}

impl StoringAgent {
    async fn with_instances(count: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = ViewsFixture::new(stored_in(dir.path()));
        (0..count).for_each(|number| register(&mut fixture, number, "web", String::new()));
        assert!(fixture.views.look(&web()).is_none());
        let mut server = fixture.serve().await;
        let id = server.topic().await.id;
        let slice = fixture.slice(&web());
        server.whole(id, &slice);
        wait_for_periodic_work(&server).await;
        Self {
            fixture,
            server,
            id,
            slice,
            dir,
        }
    }

    async fn change(&mut self, output: &str) {
        register(&mut self.fixture, 0, "web", output.to_owned());
        let slice = self.fixture.slice(&web());
        self.server
            .part(self.id, slice.change_from(&self.slice).unwrap().frame);
        self.slice = slice;
        wait_for_periodic_work(&self.server).await;
    }

    fn path(&self) -> PathBuf {
        let mut paths = std::fs::read_dir(&self.dir)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths
            .find(|path| {
                path.extension()
                    .is_some_and(|extension| extension == "view")
            })
            .unwrap()
    }

    fn file(&self) -> Vec<u8> {
        std::fs::read(self.path()).unwrap()
    }

    fn assert_survives_a_crash(&self) {
        let restarted = CatalogViews::open(
            stored_in(self.dir.path()),
            self.fixture.manual_clock.clone(),
        );
        assert_eq!(
            restarted.look(&web()).unwrap().state.view_fingerprint(),
            self.slice.fingerprint()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_appended_per_change_do_not_depend_on_view_size() {
    for count in [3, 1_000] {
        let mut agent = StoringAgent::with_instances(count).await;
        let before = agent.file();
        agent.change("slow").await;
        let appended = agent.file().strip_prefix(&before[..]).unwrap().len();
        assert!((1..256).contains(&appended), "{appended} bytes");
        agent.assert_survives_a_crash();
    }
}

#[tokio::test(start_paused = true)]
async fn view_file_has_bounded_size_and_is_recreated_after_deletion() {
    let mut agent = StoringAgent::with_instances(3).await;
    for round in 0..40 {
        if round == 30 {
            std::fs::remove_file(agent.path()).unwrap();
        }
        agent.change(&format!("{round:4000}")).await;
        assert!(agent.file().len() < 72 << 10);
        agent.assert_survives_a_crash();
    }
}

#[tokio::test(start_paused = true)]
async fn torn_write_loses_only_last_change() {
    let mut agent = StoringAgent::with_instances(3).await;
    for output in ["first", "second"] {
        let length = agent.file().len();
        let fingerprint = agent.slice.fingerprint();
        agent.change(output).await;
        let file = agent.file();
        for end in length + 1..file.len() {
            // A file system may extend a file before it has written the data.
            for zeros in [0, file.len() - end] {
                let view = view_file::decode(&[&file[..end], &vec![0; zeros]].concat()).unwrap();
                assert!(view.is_torn);
                assert_eq!(view.state.view_fingerprint(), fingerprint);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn previous_release_can_read_view_file_only_after_clean_shutdown() {
    let mut agent = StoringAgent::with_instances(3).await;
    agent.change("slow").await;
    assert!(view_file::verified(&agent.file()).is_none());
    agent.fixture.stop.cancel();
    (&mut agent.fixture.running).await.unwrap();
    assert!(view_file::verified(&agent.file()).is_some());
    agent.assert_survives_a_crash();
}

#[tokio::test(start_paused = true)]
async fn oversized_view_does_not_evict_small_views() {
    let mut fixture = ViewsFixture::new(ViewsConfig {
        max_bytes: 2 << 20,
        ..ViewsConfig::default()
    });
    let small = ViewTopic::service("db");
    fixture.register("n1", "db");
    assert!(fixture.views.look(&small).is_none());
    let mut server = fixture.serve().await;
    let id = server.topic().await.id;
    server.whole(id, &fixture.slice(&small));
    fixture.until_known(&small).await;
    fixture.advance_clock(Duration::from_hours(5));
    assert!(fixture.views.look(&web()).is_none());
    let id = server.topic().await.id;
    server.whole(id, &fixture.slice(&web()));
    for (instances, views) in [(0..200, 2), (200..400, 1)] {
        let before = fixture.slice(&web());
        instances.for_each(|number| register(&mut fixture, number, "web", "x".repeat(4_096)));
        server.part(
            id,
            fixture.slice(&web()).change_from(&before).unwrap().frame,
        );
        for _ in 0..2 {
            fixture.advance_clock(Duration::from_secs(3));
            wait_for_periodic_work(&server).await;
        }
        assert_eq!(fixture.views.len(), views);
    }
    assert!(fixture.views.look(&small).is_some());
}
