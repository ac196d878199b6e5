//! A program of MPI that finds no launcher of its own library runs as "rank 0 of 1", and succeeds.
//! So where several start without one, they get variables with which the libraries fail.

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Library {
    OpenMpi,
    /// MPICH and those derived from it, such as Intel MPI.
    Mpich,
}

impl Library {
    pub const ALL: [Self; 2] = [Self::OpenMpi, Self::Mpich];

    /// A variable that this library fails on. Its error shows the value, which has `advice`.
    pub fn guard(self, advice: &str) -> (&'static str, String) {
        let text = format!("use {advice} to connect the ranks");
        match self {
            Self::OpenMpi => ("OMPI_MCA_pml", text.replace(" -", "-").replace(' ', "-")),
            Self::Mpich => ("PMI_PORT", format!("{text}:1")),
        }
    }
}
