//! Decides which paths of a mount are shared, and which stay with its own run.
//!
//! A path has the route of its nearest ancestor that has one, or else it is live.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The directories in which Python caches its bytecode.
pub(super) const BYTECODE: &str = "__pycache__";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Route {
    /// The file server has the entry.
    Live,
    /// The run's own copy of the snapshot has it.
    Private,
    /// Like `Private`, and it cannot be changed.
    ReadOnly,
    /// A private directory that begins empty. The snapshot may lack its parent.
    Bytecode,
}

/// The paths of a mount. They are relative to its root, which corresponds to the root of the run's
/// own files.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// The path of the file server's root.
    pub served: OsString,
    /// The home directory, whose dot files are private.
    pub home: Option<OsString>,
    /// The paths that the sandbox mounts. Their ancestors are taken to be directories, so that
    /// mounting them needs no request.
    pub routes: Vec<(OsString, Route)>,
    /// The directory of the run's own files that receives those of `Route::Bytecode`.
    pub bytecode: OsString,
}

pub(super) struct Routes {
    home: Option<PathBuf>,
    routes: BTreeMap<PathBuf, Route>,
    /// The directories that have not been looked up yet, and are taken to exist.
    assumed: BTreeSet<PathBuf>,
}

impl Routes {
    pub(super) fn new(layout: &Layout) -> Self {
        let mut routes = BTreeMap::new();
        let mut assumed = BTreeSet::new();
        for (path, route) in &layout.routes {
            let path = PathBuf::from(path);
            let above = path.ancestors().skip((*route != Route::Live).into());
            assumed.extend(above.map(Path::to_owned));
            routes.insert(path, *route);
        }

        Self {
            home: layout.home.as_ref().map(PathBuf::from),
            routes,
            assumed,
        }
    }

    pub(super) fn of(&self, path: &Path) -> Route {
        let mut is_bytecode = false;
        for above in path.ancestors() {
            match self.routes.get(above) {
                Some(Route::Live) => break,
                Some(route) => return *route,
                None if self.is_dot_file_of_home(above) => return Route::Private,
                None => is_bytecode |= above.ends_with(BYTECODE),
            }
        }

        if is_bytecode {
            Route::Bytecode
        } else {
            Route::Live
        }
    }

    fn is_dot_file_of_home(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default();
        name.as_encoded_bytes().starts_with(b".")
            && path.parent().is_some_and(|it| self.is_home(it))
    }

    pub(super) fn is_home(&self, path: &Path) -> bool {
        self.home.as_deref() == Some(path)
    }

    /// The names in a directory that have routes of their own.
    pub(super) fn names_in<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = &'a OsStr> {
        let paths = self.routes.keys();
        let paths = paths.filter(move |path| path.parent() == Some(directory));
        paths.filter_map(|path| path.file_name())
    }

    pub(super) fn make_private(&mut self, path: &Path) {
        self.routes.insert(path.to_owned(), Route::Private);
    }

    /// Returns true once for each directory that is taken to exist.
    pub(super) fn take_assumed(&mut self, path: &Path) -> bool {
        self.assumed.remove(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_route_counts() {
        let routes = [
            ("home", Route::Live),
            ("home/ann/.config/project", Route::Live),
            ("home/ann/p/venv", Route::Private),
            ("home/ann/p/data", Route::ReadOnly),
        ];
        let routes = Routes::new(&Layout {
            home: Some("home/ann".into()),
            routes: routes.map(|(path, route)| (path.into(), route)).into(),
            ..Layout::default()
        });

        for (path, route) in [
            ("home/ann/p/.hidden", Route::Live),
            ("home/ann/.config/other", Route::Private),
            ("home/ann/.config/project/a", Route::Live),
            ("home/ann/p/a/__pycache__/b.pyc", Route::Bytecode),
            ("home/ann/p/venv/__pycache__/b.pyc", Route::Private),
            ("home/ann/p/data/a", Route::ReadOnly),
        ] {
            assert_eq!(routes.of(path.as_ref()), route, "{path}");
        }
    }
}
