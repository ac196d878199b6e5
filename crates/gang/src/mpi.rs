//! An MPI program that is not started by its own library's launcher runs as "rank 0 of 1" and
//! succeeds. So when several processes start without a launcher, they get environment variables
//! that make the MPI libraries fail.

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Library {
    OpenMpi,
    /// MPICH and its derivatives, such as Intel MPI.
    Mpich,
}

impl Library {
    pub const ALL: [Self; 2] = [Self::OpenMpi, Self::Mpich];

    /// Returns an environment variable that makes this library fail. The library's error message
    /// shows the value, which contains `advice`.
    pub fn guard(self, advice: &str) -> (&'static str, String) {
        let text = format!("use {advice} to connect the ranks");
        match self {
            Self::OpenMpi => ("OMPI_MCA_pml", text.replace(" -", "-").replace(' ', "-")),
            Self::Mpich => ("PMI_PORT", format!("{text}:1")),
        }
    }
}
