//! Walks along a path and through its symlinks, as the kernel does. The caller looks up the names,
//! on a disk or in a tree.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

/// The kernel's limit for one path.
const SYMLINKS_MAX: u32 = 40;

/// An iterator over the steps that are left.
#[derive(Debug)]
pub struct PathWalk {
    /// The next step is the last.
    steps: Vec<Step>,
    symlink_count: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Root,
    Parent,
    Child(OsString),
}

impl PathWalk {
    pub fn new(path: &Path) -> Self {
        Self {
            steps: steps_of(path).rev().collect(),
            symlink_count: 0,
        }
    }

    /// Replaces the last step, which has reached a symlink, by the steps to its target. Returns
    /// false instead if the path has too many symlinks.
    #[must_use]
    pub fn follow(&mut self, target: &Path) -> bool {
        if self.symlink_count == SYMLINKS_MAX {
            return false;
        }

        self.symlink_count += 1;
        self.steps.extend(steps_of(target).rev());
        true
    }
}

impl Iterator for PathWalk {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        self.steps.pop()
    }
}

impl Step {
    pub fn apply_to(&self, path: &mut PathBuf) {
        match self {
            Self::Root => path.push("/"),
            Self::Parent => _ = path.pop(),
            Self::Child(name) => path.push(name),
        }
    }
}

fn steps_of(path: &Path) -> impl DoubleEndedIterator<Item = Step> {
    path.components().filter_map(|component| match component {
        Component::RootDir => Some(Step::Root),
        Component::ParentDir => Some(Step::Parent),
        Component::Normal(name) => Some(Step::Child(name.to_owned())),
        Component::CurDir | Component::Prefix(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_a_symlink_comes_before_the_rest_and_a_loop_ends() {
        let mut walk = PathWalk::new(Path::new("link/./rest"));
        walk.next();
        assert!(walk.follow(Path::new("/..")));
        assert_eq!(
            Vec::from_iter(&mut walk),
            [Step::Root, Step::Parent, Step::Child("rest".into())]
        );

        let followed = (1..100).take_while(|_| walk.follow(Path::new("link")));
        assert_eq!(followed.last(), Some(SYMLINKS_MAX - 1));
    }
}
