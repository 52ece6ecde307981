//! The files of `src/dashboard`, which are compiled into the program.

/// The contents of the file with this path below `src/dashboard`.
pub(crate) fn get(path: &str) -> Option<&'static [u8]> {
    FILES.iter().find(|(name, _)| *name == path).map(|(_, contents)| *contents)
}

/// Pairs each path with the contents of its file.
macro_rules! with_contents {
    ($($path:literal,)*) => {
        &[$(($path, include_bytes!(concat!("../../../dashboard/", $path))),)*]
    };
}

/// Every file, sorted by its path.
static FILES: &[(&str, &[u8])] = with_contents![
    "core/address.js",
    "core/api.js",
    "core/difference.js",
    "core/dom.js",
    "core/flock.js",
    "core/format.js",
    "core/history.js",
    "core/nodes.js",
    "core/schema.js",
    "core/types.js",
    "core/visible.js",
    "core/watch.js",
    "css/base.css",
    "css/chevron.svg",
    "css/flock.css",
    "css/pages.css",
    "css/shell.css",
    "icon.svg",
    "index.html",
    "main.js",
    "pages/access.js",
    "pages/access_changes.js",
    "pages/access_sources.js",
    "pages/alarms.js",
    "pages/bridges.js",
    "pages/client.js",
    "pages/client_details.js",
    "pages/client_life.js",
    "pages/clients.js",
    "pages/clients_busiest.js",
    "pages/flock.js",
    "pages/flock_story.js",
    "pages/node.js",
    "pages/nodes.js",
    "pages/settings.js",
    "pages/settings_cluster.js",
    "pages/streams.js",
    "pages/subscriptions.js",
    "pages/topic_charts.js",
    "pages/topic_history.js",
    "pages/topic_live.js",
    "pages/topic_tree.js",
    "pages/topic_value.js",
    "pages/topics.js",
    "pages/traces.js",
    "pages/why.js",
    "pages/why_journey.js",
    "pages/why_picture.js",
    "parts/changes.js",
    "parts/chart.js",
    "parts/config_changes.js",
    "parts/config_entries.js",
    "parts/config_fields.js",
    "parts/config_forms.js",
    "parts/controls.js",
    "parts/dialogs.js",
    "parts/finder.js",
    "parts/header.js",
    "parts/keys.js",
    "parts/lane_data.js",
    "parts/lanes.js",
    "parts/login.js",
    "parts/marks.js",
    "parts/payload.js",
    "parts/swarm_canvas.js",
    "parts/swarm_layout.js",
    "parts/swarms.js",
    "parts/text.js",
    "parts/vitals.js",
    "vendor/uPlot.LICENSE.txt",
    "vendor/uPlot.esm.d.ts",
    "vendor/uPlot.esm.js",
    "vendor/uPlot.min.css",
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::FILES;

    /// Adds the paths of the files below `folder`, each after `prefix`. Skips the hidden files of editors.
    fn collect(folder: &Path, prefix: &str, paths: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            if name.starts_with('.') {
                continue;
            }
            match entry.path().is_dir() {
                true => collect(&entry.path(), &format!("{prefix}{name}/"), paths),
                false => paths.push(format!("{prefix}{name}")),
            }
        }
    }

    #[test]
    fn the_list_has_every_file_of_the_dashboard() {
        let mut found = Vec::new();
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../dashboard"), "", &mut found);
        found.sort();
        assert_eq!(FILES.iter().map(|(path, _)| *path).collect::<Vec<_>>(), found);
    }
}
