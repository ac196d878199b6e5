// Each rank writes its part of one file with MPI-IO. Then each reads all of it.
#include <mpi.h>
#include <stdio.h>

int main() {
  int rank, size, numbers[1000];
  long sum = 0, total;
  MPI_File file;
  MPI_Init(0, 0);
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  MPI_Comm_size(MPI_COMM_WORLD, &size);
  MPI_File_open(MPI_COMM_WORLD, "numbers", MPI_MODE_CREATE | MPI_MODE_RDWR, MPI_INFO_NULL, &file);

  for (int at = 0; at < 1000; at++) numbers[at] = rank * 1000 + at;
  MPI_File_write_at_all(file, rank * sizeof numbers, numbers, 1000, MPI_INT, MPI_STATUS_IGNORE);
  MPI_File_sync(file);
  MPI_Barrier(MPI_COMM_WORLD);
  MPI_File_sync(file);

  for (int part = 0; part < size; part++) {
    MPI_File_read_at(file, part * sizeof numbers, numbers, 1000, MPI_INT, MPI_STATUS_IGNORE);
    for (int at = 0; at < 1000; at++) sum += numbers[at];
  }
  MPI_Allreduce(&sum, &total, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD);
  if (rank == 0) printf("result: %ld\n", total);
  MPI_File_close(&file);
  return MPI_Finalize();
}
