//! Reads files and folders as one set, and tells which file a part of it comes from.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use crate::alternatives::{self, Footprint};
use crate::documents::{Documents, is_bootstrap, is_resource};
use crate::error::InputError;
use crate::file::{Content, File};
use crate::filter::Filter;
use crate::find::Manifest;
use crate::folder::{Listed, Listing, Skipped};
use crate::span::Span;
use crate::unrelated;

#[derive(Debug, Default)]
pub struct Set {
    pub files: Vec<File>,
    pub groups: Vec<Group>,
    pub skipped: Vec<Skipped>,
    /// The index of each file of a folder that can't be read, and the cause.
    pub unreadable: Vec<(usize, String)>,
    /// The first group that has each file.
    homes: HashMap<usize, usize>,
    /// The bootstraps that the user has named.
    named_bootstraps: HashSet<usize>,
}

/// Files that are checked together: Kubernetes resources, or one other file with those that it refers to.
#[derive(Debug)]
pub struct Group {
    pub manifest: Manifest,
    /// Indices of the set's files.
    pub files: Vec<usize>,
    pub referred: Vec<Referred>,
    /// The file for each beginning of a path.
    prefixes: HashMap<String, usize>,
}

/// An xDS file that a file of a group refers to.
#[derive(Debug)]
pub struct Referred {
    /// The beginning of its paths.
    prefix: String,
    pub path: PathBuf,
    /// Its index, if it is a file of the set too.
    pub file: Option<usize>,
}

/// A filter of a set.
pub struct Member<'s> {
    pub file: &'s str,
    pub group: usize,
    pub manifest: &'s Manifest,
    pub filter: &'s Filter,
}

/// A place as its own file has it.
pub struct Origin<'p> {
    pub file: usize,
    pub path: &'p str,
    pub line: usize,
}

impl Set {
    /// With `separately`, no file is the neighbour of another.
    pub fn read(paths: &[PathBuf], separately: bool) -> Result<Self, InputError> {
        let mut set = Self::default();
        let contents = set.parse(paths)?;
        let real = |(index, file): (usize, &File)| {
            Some((Path::new(&file.name).canonicalize().ok()?, index))
        };
        let known: HashMap<PathBuf, usize> = set
            .files
            .iter()
            .enumerate()
            .filter(|_| !separately)
            .filter_map(real)
            .collect();
        let is_neighbour = |content: &Content| {
            !separately
                && matches!(content, Content::Documents(it) if it.own.iter().any(is_resource))
        };
        let has_neighbours = contents
            .iter()
            .filter(|(_, content)| is_neighbour(content))
            .count()
            > 1;
        let has_own = !separately
            && !contents
                .iter()
                .all(|(_, content)| unrelated::is_foreign(content));
        let mut neighbours = HashMap::new();
        for (index, content) in contents {
            let is_joined = has_neighbours && is_neighbour(&content);
            match content {
                _ if has_own && unrelated::is_foreign(&content) => {
                    set.groups.push(Group::alone(index, Manifest::default()));
                }
                Content::Plugin(plugin) => set
                    .groups
                    .push(Group::alone(index, Manifest::from_plugin(plugin))),
                Content::Documents(mut documents) if is_joined => {
                    documents.mark(index, set.file_name(index));
                    neighbours.insert(index, documents);
                }
                Content::Documents(documents) => {
                    set.groups.push(Group::new(&[(index, &documents)], &known))
                }
            }
        }
        set.drop_referred();
        let footprint = |index| {
            Some((
                index,
                Footprint::from_manifest(
                    index,
                    &Manifest::from_documents([neighbours.get(&index)?]),
                ),
            ))
        };
        let footprints: Vec<_> = (0..set.files.len()).filter_map(footprint).collect();
        for files in alternatives::groups(&footprints) {
            let files: Vec<_> = files
                .iter()
                .filter_map(|file| Some((*file, neighbours.get(file)?)))
                .collect();
            set.groups.push(Group::new(&files, &known));
        }
        for (index, group) in set.groups.iter().enumerate().rev() {
            set.homes
                .extend(group.files.iter().map(|file| (*file, index)));
        }
        Ok(set)
    }

    /// A file that is not on a disk. Those that it refers to are looked for beside its name.
    pub fn from_file(file: File) -> Result<Self, InputError> {
        let groups = vec![Group::alone(0, file.manifest()?)];
        Ok(Self {
            files: vec![file],
            groups,
            homes: HashMap::from([(0, 0)]),
            ..Self::default()
        })
    }

    /// Each filter once, though its file may be in several groups.
    pub fn filters(&self) -> impl Iterator<Item = Member<'_>> {
        self.groups
            .iter()
            .enumerate()
            .flat_map(move |(index, group)| {
                group.manifest.filters.iter().filter_map(move |filter| {
                    let file = group.holder(&filter.path, Span::NONE);
                    let member = Member {
                        file: self.file_name(file),
                        group: index,
                        manifest: &group.manifest,
                        filter,
                    };
                    self.is_home(index, file).then_some(member)
                })
            })
    }

    pub fn file_name(&self, file: usize) -> &str {
        self.files.get(file).map_or("", |file| &file.name)
    }

    /// Whether the user has named the group's file, and no other file can give it a filter.
    pub fn needs_own_filter(&self, group: &Group) -> bool {
        group
            .files
            .iter()
            .all(|file| self.named_bootstraps.contains(file))
    }

    /// Whether this is the first group that has the file.
    pub fn is_home(&self, group: usize, file: usize) -> bool {
        self.homes.get(&file) == Some(&group)
    }

    /// Reads the files. Returns the content of each with its index.
    fn parse(&mut self, paths: &[PathBuf]) -> Result<Vec<(usize, Content)>, InputError> {
        let mut listing = Listing::from_paths(paths)?;
        let mut contents = Vec::new();
        for Listed { path, is_named } in std::mem::take(&mut listing.files) {
            let file = match File::read(&path) {
                Ok(file) => file,
                Err(failure) if is_named => return Err(failure),
                Err(failure) => {
                    self.unreadable.push((self.files.len(), failure.0));
                    self.files.push(File {
                        name: path.display().to_string(),
                        bytes: Vec::new(),
                    });
                    continue;
                }
            };
            let content = file.content();
            if !is_named && let Some(reason) = unrelated::reason(&file, content.as_ref().ok()) {
                listing.skip(&path, reason);
                continue;
            }
            if is_named
                && matches!(&content, Ok(Content::Documents(it)) if it.own.iter().any(is_bootstrap))
            {
                self.named_bootstraps.insert(self.files.len());
            }
            contents.push((self.files.len(), content?));
            self.files.push(file);
        }
        self.skipped = listing.skipped;
        if contents.is_empty() {
            let skipped = self
                .skipped
                .iter()
                .map(|it| format!("\n  {}: {}", it.file, it.reason));
            let unread = self
                .unreadable
                .iter()
                .map(|(_, cause)| format!("\n  {cause}"));
            let left_out: String = skipped.chain(unread).collect();
            let folders: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
            let folders = folders.join(", ");
            return Err(InputError(format!(
                "{folders}: no YAML or JSON file to check{left_out}"
            )));
        }
        Ok(contents)
    }

    /// An xDS file is checked as a part of the files that refer to it. Of files that refer to each other, one stays.
    fn drop_referred(&mut self) {
        let mut dropped = HashSet::new();
        for group in &self.groups {
            if group.files.iter().any(|file| dropped.contains(file)) {
                continue;
            }
            let referred = group.referred.iter().filter_map(|referred| referred.file);
            dropped.extend(referred.filter(|file| !group.files.contains(file)));
        }
        self.groups
            .retain(|group| !group.files.iter().any(|file| dropped.contains(file)));
    }
}

impl Group {
    fn new(files: &[(usize, &Documents)], known: &HashMap<PathBuf, usize>) -> Self {
        let mut referred = Vec::new();
        for (_, documents) in files {
            referred.extend(documents.referred.iter().map(|xds| {
                Referred {
                    prefix: format!("{}{}: ", documents.prefix, xds.name),
                    path: xds.path.clone(),
                    file: xds
                        .path
                        .canonicalize()
                        .ok()
                        .and_then(|real| known.get(&real).copied()),
                }
            }));
        }
        Self {
            manifest: Manifest::from_documents(files.iter().map(|(_, documents)| *documents)),
            files: files.iter().map(|(file, _)| *file).collect(),
            referred,
            prefixes: files
                .iter()
                .map(|(file, documents)| (documents.prefix.clone(), *file))
                .collect(),
        }
    }

    fn alone(file: usize, manifest: Manifest) -> Self {
        Self {
            manifest,
            files: vec![file],
            referred: Vec::new(),
            prefixes: HashMap::new(),
        }
    }

    /// The file of the group that has this place, or refers to the file that has it.
    pub fn holder(&self, path: &str, span: Span) -> usize {
        span.file
            .or_else(|| Some(self.split(path)?.0))
            .or(self.files.first().copied())
            .unwrap_or_default()
    }

    /// Translates a path and a span of the manifest.
    pub fn origin<'p>(&self, path: &'p str, span: Span) -> Origin<'p> {
        let in_referred =
            |referred: &Referred| Some((referred.file?, path.strip_prefix(&referred.prefix)?));
        let (file, path) = self
            .referred
            .iter()
            .find_map(in_referred)
            .unwrap_or_else(|| {
                let file = self.holder(path, span);
                // A patch in one file can change a filter in another, whose path then keeps the name of its file.
                (
                    file,
                    self.split(path)
                        .filter(|(path_file, _)| *path_file == file)
                        .map_or(path, |(_, rest)| rest),
                )
            });
        Origin {
            file,
            path,
            line: span.line,
        }
    }

    /// The path that stands for a whole file.
    pub fn path_prefix(&self, file: usize) -> &str {
        self.prefixes
            .iter()
            .find(|(_, own)| **own == file)
            .map_or("", |(prefix, _)| prefix)
    }

    fn split<'p>(&self, path: &'p str) -> Option<(usize, &'p str)> {
        path.match_indices(": ").find_map(|(at, separator)| {
            let (prefix, rest) = path.split_at_checked(at + separator.len())?;
            Some((*self.prefixes.get(prefix)?, rest))
        })
    }
}

impl Documents {
    /// Makes the paths and spans differ from those of all other files.
    fn mark(&mut self, index: usize, name: &str) {
        self.prefix = format!("{name}: ");
        let referred = self.referred.iter_mut().flat_map(|xds| &mut xds.documents);
        let unread = self.unread.iter_mut().map(|unread| &mut unread.node);
        self.own
            .iter_mut()
            .chain(referred)
            .chain(unread)
            .for_each(|node| node.set_file(Some(index)));
    }
}
